package testutil

import (
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

// These ports are below the ephemeral range, so an outgoing connection cannot
// take the port of a stopped node.
const (
	minPort     = 10_000
	maxPort     = 30_000
	maxAttempts = 100
	blockSize   = 32
)

// ReserveAddrs returns count unused loopback addresses with consecutive ports.
// They stay reserved against other calls, in any process, until the test ends.
func ReserveAddrs(t testing.TB, count int) []string {
	t.Helper()
	require.Less(t, count, blockSize)
	var last error
	for range maxAttempts {
		first := minPort + blockSize*rand.IntN((maxPort-minPort)/blockSize)
		// A listener on the block's first port reserves the whole block.
		guard, err := net.Listen("tcp", loopback(first))
		if err != nil {
			last = err
			continue
		}
		addresses, err := free(first+1, count)
		if err == nil {
			t.Cleanup(func() { _ = guard.Close() })
			return addresses
		}
		last = err
		_ = guard.Close()
	}
	require.NoError(t, last, "no free ports after %d tries", maxAttempts)
	return nil
}

// free returns count consecutive addresses, or an error if any is in use.
func free(first, count int) (addresses []string, err error) {
	for port := first; port < first+count; port++ {
		listener, err := net.Listen("tcp", loopback(port))
		if err != nil {
			return nil, err
		}
		_ = listener.Close()
		addresses = append(addresses, loopback(port))
	}
	return addresses, nil
}

func loopback(port int) string { return fmt.Sprintf("127.0.0.1:%d", port) }

// LocalRequest returns an incoming GET request for path, as a browser on the same machine sends it.
// dashboard.LocalOnly refuses the requests of [httptest.NewRequest], which come from another host.
func LocalRequest(path string) *http.Request {
	r := httptest.NewRequest(http.MethodGet, path, nil)
	r.RemoteAddr = "127.0.0.1:50000"
	r.Host = "localhost"
	return r
}
