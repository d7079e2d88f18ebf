package dashboard

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"
	"weak"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/testutil"
)

// stalledWriter is the ResponseWriter of a client that does not read.
type stalledWriter struct {
	*httptest.ResponseRecorder
	stalled  *atomic.Int32 // counts the writers that hold a page
	deadline time.Time
}

func (w *stalledWriter) SetWriteDeadline(t time.Time) error {
	w.deadline = t
	return nil
}

func (w *stalledWriter) Write(p []byte) (int, error) {
	if w.Code == http.StatusServiceUnavailable {
		return len(p), nil // fits into the connection's buffer
	}
	w.stalled.Add(1)
	defer w.stalled.Add(-1)
	if w.deadline.IsZero() {
		time.Sleep(time.Hour)
	}
	time.Sleep(time.Until(w.deadline))
	return 0, os.ErrDeadlineExceeded
}

func TestDashboard_LimitsConcurrentPages(t *testing.T) {
	paths := []string{"/", "/json", "/key?key=k", "/json/key?key=k", "/find?prefix=k", "/json/find?prefix=k"}
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, Options{})
		s.hold(1, nil, "k")
		var stalled atomic.Int32
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for i := range maxRunning + maxWaiting {
			w := &stalledWriter{ResponseRecorder: httptest.NewRecorder(), stalled: &stalled}
			go s.dashboard.ServeHTTP(w, testutil.LocalRequest(paths[i%len(paths)]).WithContext(ctx))
		}
		synctest.Wait()
		require.EqualValues(t, maxRunning, stalled.Load())
		for _, path := range paths {
			status, header, _ := get(s.dashboard, path[1:])
			require.Equal(t, http.StatusServiceUnavailable, status, path)
			require.Equal(t, "1", header.Get("Retry-After"))
		}

		cancel()
		synctest.Wait()
		start := time.Now()
		status, _, _ := get(s.dashboard, "")
		require.Equal(t, http.StatusOK, status)
		require.Equal(t, writeTimeout, time.Since(start))
	})
}

func TestDashboard_WithheldBodiesDoNotBlockPages(t *testing.T) {
	for _, header := range []string{"Content-Length: 100", "Transfer-Encoding: chunked"} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1, Options{})
			network := memnet.New(1)
			listener, err := network.Host("server:80").Listen(t.Context(), "")
			require.NoError(t, err)
			server := &http.Server{Handler: s.dashboard}
			go func() { _ = server.Serve(listener) }()
			defer time.Sleep(time.Second) // net/http sleeps before it closes a connection with an unread body
			defer server.Close()
			for range maxRunning {
				conn, err := network.Host("client:1").Dial(t.Context(), "server:80")
				require.NoError(t, err)
				defer conn.Close()
				_, err = fmt.Fprintf(conn, "GET / HTTP/1.1\r\nHost: h\r\n%s\r\n\r\n", header)
				require.NoError(t, err)
			}
			time.Sleep(2 * writeTimeout)
			require.Empty(t, s.dashboard.limiter.accepted, header)
		})
	}
}

// Each key has as many holders as a list reports. Their metadata is not shared, as after a read
// from another member.
func TestScan_KeepsOnlyWhatIsShown(t *testing.T) {
	const keys, holders = 500, 32
	var holderLists []weak.Pointer[coordinator.Holder]
	var metadata []weak.Pointer[byte]
	list := func(yield func(coordinator.KeyInfo, error) bool) {
		for i := range keys {
			k := coordinator.KeyInfo{Key: fmt.Sprint(i), Holders: make([]coordinator.Holder, holders)}
			for j := range k.Holders {
				k.Holders[j].Metadata = strings.Repeat("m", 1024)
			}
			k.Holder = &k.Holders[0]
			holderLists = append(holderLists, weak.Make(k.Holder))
			metadata = append(metadata, weak.Make(unsafe.StringData(k.Holder.Metadata)))
			yield(k, nil)
		}
	}
	result := New(Options{}).scanKeys(list)
	runtime.GC()
	for i := range keys {
		require.True(t, holderLists[i].Value() == nil, "the scan keeps the holders of key %d", i)
		require.True(t, metadata[i].Value() == nil, "the scan keeps the hidden metadata of key %d", i)
	}
	require.Len(t, result.leases["key"], keys) // after the collection, so that it keeps the result
}

func TestQueuePages(t *testing.T) {
	for waiters, want := range map[int]int{0: 1, 200: 1, 201: 2, 10_000: 50, 1_000_000: 50} {
		require.Equal(t, want, queuePages(waiters), waiters)
	}
}
