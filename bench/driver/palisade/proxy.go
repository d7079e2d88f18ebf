package palisade

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"golang.org/x/net/dns/dnsmessage"

	"github.com/palisade-go/palisade/bench/process"
)

// link is the path on which one member dials another.
type link struct{ from, to int }

// proxyHost is the host that all members advertise if there are proxies. A member advertises one address to all
// peers, but each link needs its own proxy. So each process resolves this name to its own proxyIP: the IP address of
// a proxy identifies the member that dials, and its port the member that is dialed.
const proxyHost = "proxy.palisade.test"

func proxyIP(from number) netip.Addr { return netip.AddrFrom4([4]byte{127, 0, 1, byte(from)}) }

func (c *Cluster) proxyAddress(host string, to int) string {
	return net.JoinHostPort(host, strconv.Itoa(c.ports.Port(len(c.nodes)+to)))
}

// resolveAllTo makes this process resolve every name to ip.
func resolveAllTo(ip netip.Addr) {
	net.DefaultResolver.PreferGo = true
	net.DefaultResolver.Dial = func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go answerQuery(server, ip)
		return client, nil
	}
}

// answerQuery answers one DNS query on a stream, where each message follows its length.
func answerQuery(conn net.Conn, ip netip.Addr) {
	defer conn.Close()
	var length uint16
	if binary.Read(conn, binary.BigEndian, &length) != nil {
		return
	}
	query := make([]byte, length)
	var m dnsmessage.Message
	if _, err := io.ReadFull(conn, query); err != nil || m.Unpack(query) != nil {
		return
	}
	m.Response = true
	m.RecursionAvailable = true
	if q := m.Questions[0]; q.Type == dnsmessage.TypeA {
		header := dnsmessage.ResourceHeader{Name: q.Name, Type: q.Type, Class: q.Class}
		m.Answers = []dnsmessage.Resource{{Header: header, Body: &dnsmessage.AResource{A: ip.As4()}}}
	}
	if response, err := m.Pack(); err == nil {
		_ = binary.Write(conn, binary.BigEndian, uint16(len(response)))
		_, _ = conn.Write(response)
	}
}

// startProxy forwards a link's connections, unless it already has a proxy.
func (c *Cluster) startProxy(l link) error {
	if l.from == l.to || c.proxies[l] != nil {
		return nil
	}
	listener, err := net.Listen("tcp", c.proxyAddress(proxyIP(nodeNumber(l.from)).String(), l.to))
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			wg.Go(func() { forward(ctx, conn, c.ports.Address(l.to), c.delay) })
		}
	})
	c.proxies[l] = func() {
		delete(c.proxies, l)
		_ = listener.Close()
		cancel()
		wg.Wait()
	}
	return nil
}

func forward(ctx context.Context, client net.Conn, target string, delay time.Duration) {
	defer client.Close()
	server, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer context.AfterFunc(ctx, func() { _ = client.Close() })()
	var wg sync.WaitGroup
	for dst, src := range map[net.Conn]net.Conn{client: server, server: client} {
		wg.Go(func() {
			defer dst.Close()
			copyDelayed(dst, src, delay)
		})
	}
	wg.Wait()
}

// chunk is the result of one read, and the time at which to pass it on.
type chunk struct {
	data []byte
	due  time.Time
}

const (
	maxChunkBytes = 32 << 10
	maxChunks     = 1024 // in transit in one direction; more would delay reading
)

// copyDelayed copies from src to dst until src ends, and holds back each byte for delay. It
// keeps reading meanwhile, so that the delays of successive messages overlap as on a long link.
func copyDelayed(dst io.Writer, src io.ReadCloser, delay time.Duration) {
	chunks := make(chan chunk, maxChunks)
	go func() {
		defer close(chunks)
		buf := make([]byte, maxChunkBytes)
		for {
			n, err := src.Read(buf)
			if n > 0 {
				chunks <- chunk{bytes.Clone(buf[:n]), time.Now().Add(delay)}
			}
			if err != nil {
				return
			}
		}
	}()
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		if _, err := dst.Write(c.data); err != nil {
			_ = src.Close() // ends the reader, and then this loop
		}
	}
}

// Reject implements driver.Rejecter.
func (c *Cluster) Reject(ctx context.Context, leader int) error {
	var candidate number // the lowest ID is the preferred candidate
	if err := c.nodes[leader].Call(ctx, "FirstPeer", process.Empty{}, &candidate); err != nil {
		return err
	}
	follower := int(candidate) - 1
	c.proxies[link{leader, follower}]()
	c.proxies[link{follower, leader}]()
	return nil
}

// Heal implements driver.Rejecter.
func (c *Cluster) Heal() error {
	for from := range c.nodes {
		for to := range c.nodes {
			if err := c.startProxy(link{from, to}); err != nil {
				return err
			}
		}
	}
	return nil
}
