package palisade

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync"
	"time"
)

// link is the path on which one member dials another.
type link struct{ from, to int }

// proxyAddress returns the address of a link. Nothing listens on the link from a member to
// itself. The member advertises that address, so that its peers cannot bypass their proxies.
func (c *Cluster) proxyAddress(l link) string {
	return c.ports.Address((l.from+1)*len(c.nodes) + l.to)
}

// startProxy forwards a link's connections, unless it already has a proxy.
func (c *Cluster) startProxy(l link) error {
	if l.from == l.to || c.proxies[l] != nil {
		return nil
	}
	listener, err := net.Listen("tcp", c.proxyAddress(l))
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
func (c *Cluster) Reject(a, b int) {
	c.proxies[link{a, b}]()
	c.proxies[link{b, a}]()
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
