package transport_test

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/palisade-go/palisade/transport"
)

// printer is a handler that prints one frame.
type printer struct{ done chan struct{} }

func (p printer) Receive(from transport.Peer, kind transport.Kind, frame []byte) error {
	fmt.Printf("from %s (%s): %s\n", from.Address, kind, frame)
	close(p.done)
	return nil
}

// A black hole drops frames without an error. The connection works again after
// the fault is healed.
func ExampleMemory() {
	network := transport.NewMemory(1)
	defer network.Close()
	p := printer{done: make(chan struct{})}
	if _, err := network.Listen("b", p); err != nil {
		fmt.Println(err)
		return
	}
	conn, err := network.Dial(context.Background(), "a", "b", transport.KindRaft)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer conn.Close()

	network.BlackHole("a", "b")
	fmt.Println(conn.Send([]byte("lost")))
	network.Heal("a", "b")
	fmt.Println(conn.Send([]byte("hello")))
	<-p.done
	stats := network.Stats("a", "b")
	fmt.Println("sent", stats.Sent, "delivered", stats.Delivered, "dropped", stats.Dropped)
	// Unordered output:
	// <nil>
	// <nil>
	// from a (messages): hello
	// sent 2 delivered 1 dropped 1
}

// This example connects two nodes and rejects a third. It uses plaintext for
// brevity; production clusters should configure TLS.
func ExampleTCP() {
	node := func(id uint64, admit func(transport.Peer) error) *transport.TCP {
		network, err := transport.NewTCP(transport.TCPConfig{
			Endpoint: transport.Endpoint{
				Self: transport.Hello{
					ClusterID: [32]byte{1}, Node: id, Directory: [16]byte{byte(id)},
					Incarnation: 1, BootID: [16]byte{byte(id), 1},
					Protocol: transport.Versions{Lowest: 1, Highest: 1},
				},
				Admit: admit,
			},
			TLS: transport.Insecure,
		})
		if err != nil {
			panic(err)
		}
		return network
	}
	members := func(peer transport.Peer) error {
		if peer.Node > 2 {
			return fmt.Errorf("node %d is not a member", peer.Node)
		}
		return nil
	}
	a, b, outsider := node(1, members), node(2, members), node(3, nil)
	defer a.Close()
	defer b.Close()
	defer outsider.Close()

	p := printer{done: make(chan struct{})}
	listener, err := b.Listen("127.0.0.1:0", p)
	if err != nil {
		fmt.Println(err)
		return
	}
	addr := listener.(interface{ Addr() net.Addr }).Addr().String()
	conn, err := a.Dial(context.Background(), "node-1:7400", addr, transport.KindRaft)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer conn.Close()
	fmt.Println(conn.Send([]byte("hello")))
	<-p.done

	_, err = outsider.Dial(context.Background(), "node-3:7400", addr, transport.KindRaft)
	var rejected *transport.RejectedError
	if errors.As(err, &rejected) {
		fmt.Printf("rejected by node %d: %s\n", rejected.Peer.Node, rejected.Reason)
	}
	// Unordered output:
	// <nil>
	// from node-1:7400 (messages): hello
	// rejected by node 2: node 3 is not a member
}
