package netstream_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

// This example connects a client to a member, which rejects unknown services. It uses plaintext for
// brevity; production clusters should configure TLS.
func Example() {
	ctx := context.Background()
	open := func(id transport.Identity) *netstream.Endpoint {
		endpoint, err := netstream.New(ctx, netstream.Config{Identity: id, TLS: transport.Insecure})
		if err != nil {
			log.Panic(err)
		}
		return endpoint
	}

	member := open(transport.Identity{Cluster: "ledger", Node: 1})
	defer member.Close()
	address, err := member.Listen(ctx, "127.0.0.1:0")
	if err != nil {
		log.Panic(err)
	}
	member.Serve(func(r *netstream.Request) {
		if r.Service != "greeting" {
			r.Reject(netstream.CodeProtocol, "unknown service")
			return
		}
		stream, err := r.Accept([]byte("welcome"))
		if err != nil {
			return
		}
		_ = stream.Send([]byte("hello, " + r.Peer.Client))
	})

	client := open(transport.Identity{Cluster: "ledger", Client: "worker"})
	defer client.Close()
	stream, reply, err := client.Dial(ctx, address.String(), "greeting", nil)
	if err != nil {
		log.Panic(err)
	}
	defer stream.Close()
	frame, err := stream.Receive(1024, nil)
	if err != nil {
		log.Panic(err)
	}
	fmt.Printf("%s: %s; %s\n", stream.Peer(), reply, frame)

	_, _, err = client.Dial(ctx, address.String(), "other", nil)
	if rejected, ok := errors.AsType[*netstream.RejectedError](err); ok {
		fmt.Println("rejected:", rejected.Reason)
	}
	// Output:
	// member: welcome; hello, worker
	// rejected: unknown service
}
