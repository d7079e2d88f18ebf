package driver

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync"
	"time"
)

// proxyAddress returns the address that a member advertises if there are proxies.
func (c *palisadeCluster) proxyAddress(member int) string {
	return c.ports.Address(len(c.nodes) + member)
}

// startProxy forwards the connections to a member until the cluster is closed.
func (c *palisadeCluster) startProxy(member int, delay time.Duration) error {
	listener, err := net.Listen("tcp", c.proxyAddress(member))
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
			wg.Go(func() { forward(ctx, conn, c.ports.Address(member), delay) })
		}
	})
	c.proxies = append(c.proxies, func() {
		_ = listener.Close()
		cancel()
		wg.Wait()
	})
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
			timer, err := newPreciseTimer()
			if err != nil {
				return
			}
			defer timer.close()
			copyDelayed(dst, src, delay, timer.sleep)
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
func copyDelayed(dst io.Writer, src io.ReadCloser, delay time.Duration, sleep func(time.Duration) error) {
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
		err := sleep(time.Until(c.due))
		if err == nil {
			_, err = dst.Write(c.data)
		}
		if err != nil {
			_ = src.Close() // ends the reader, and then this loop
		}
	}
}
