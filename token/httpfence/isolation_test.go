package httpfence_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/token/httpfence"
)

// socketBytes is the buffer of each connection of a memoryServer.
const socketBytes = 1 << 10

// memoryServer is an HTTP server in a synctest bubble.
type memoryServer struct {
	t       *testing.T
	network *memnet.Network
}

func serveInMemory(t *testing.T, handler http.Handler) *memoryServer {
	s := &memoryServer{t: t, network: memnet.New(1)}
	s.network.SetBuffer(socketBytes)
	listener, err := s.network.Host("server:80").Listen(t.Context(), "")
	require.NoError(t, err)
	server := &http.Server{Handler: handler, ErrorLog: discardLog}
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(func() {
		_ = server.Close()
		time.Sleep(2 * httpfence.DefaultHandlerTimeout) // for the handlers to return
	})
	return s
}

func (s *memoryServer) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	return s.network.Host("client:1").Dial(ctx, "server:80")
}

// open sends the start of a request with token 5, and waits until the server is idle. rest follows
// the token's line.
func (s *memoryServer) open(method string, document int, rest string) net.Conn {
	conn, err := s.dial(s.t.Context(), "", "")
	require.NoError(s.t, err)
	s.t.Cleanup(func() { _ = conn.Close() })
	_, err = fmt.Fprintf(conn, "%s /documents/%d HTTP/1.1\r\nHost: h\r\nFencing-Token: 5\r\n%s", method, document, rest)
	require.NoError(s.t, err)
	synctest.Wait()
	return conn
}

// write makes a correct write with token 6, and returns its status and duration.
func (s *memoryServer) write(document int) (status int, elapsed time.Duration) {
	start := time.Now()
	client := &http.Client{Transport: &http.Transport{DialContext: s.dial, DisableKeepAlives: true}}
	c := call{token: 6, path: fmt.Sprint("/documents/", document), body: "text"}
	resp, err := client.Do(c.request(s.t.Context(), "http://server"))
	require.NoError(s.t, err)
	r, err := read(resp)
	require.NoError(s.t, err)
	return r.status, time.Since(start)
}

func statusOf(t *testing.T, conn net.Conn) int {
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(t, err)
	return resp.StatusCode
}

// longResponseWrites is the number of writes in the "long" response of respondAtLength.
const longResponseWrites = 200

// respondAtLength sends the holder of token 5 more than a connection buffers. It ignores errors
// and its context.
func respondAtLength(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get(httpfence.TokenHeader) != "5" {
		return
	}
	switch r.Header.Get("Response") {
	case "informational":
		w.Header().Set("Link", strings.Repeat("x", 8*socketBytes))
		w.WriteHeader(http.StatusEarlyHints)
	case "flushed":
		for range 16 {
			_, _ = w.Write(make([]byte, socketBytes)) // fits in the server's buffer, so only Flush blocks
			_ = http.NewResponseController(w).Flush()
		}
	case "long":
		for range longResponseWrites {
			_, _ = w.Write(make([]byte, 8*socketBytes))
		}
	default:
		_, _ = w.Write(make([]byte, 16*socketBytes))
	}
}

var slowRequests = []struct {
	name, method, rest string
	locks              bool // the request keeps its resource locked while it waits for its client
}{
	{"withheld body", "POST", "Content-Length: 100\r\n\r\n", false},
	{"incomplete body", "POST", "Content-Length: 4096\r\n\r\n" + strings.Repeat("x", 4095), false},
	{"incomplete chunks", "POST", "Transfer-Encoding: chunked\r\n\r\n1\r\nx\r\n", false},
	{"withheld body of a read", "GET", "Content-Length: 100\r\n\r\n", false},
	{"withheld body of a shared read", "GET", "Fencing-Shared: true\r\nContent-Length: 100\r\n\r\n", false},
	{"unread response to a read", "GET", "\r\n", false},
	{"unread response", "POST", "\r\n", true},
	{"unread long response", "POST", "Response: long\r\n\r\n", true},
	{"unread flushed response", "POST", "Response: flushed\r\n\r\n", true},
	{"unread informational response", "POST", "Response: informational\r\n\r\n", true},
	{"unread response to a shared read", "GET", "Fencing-Shared: true\r\n\r\n", true},
}

func TestSlowClients_DoNotBlockOtherResources(t *testing.T) {
	cfg := httpfence.Config{MaxRequests: 2, MaxRequestBytes: 4096}
	for _, tt := range slowRequests {
		for _, resources := range []int{1, 20} {
			t.Run(fmt.Sprint(tt.name, "/", resources), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					s := serveInMemory(t, newService(t, cfg).guard.Wrap(http.HandlerFunc(respondAtLength)))
					for i := range 20 {
						s.open(tt.method, i%resources, tt.rest)
						status, elapsed := s.write(100)
						require.Equal(t, http.StatusOK, status)
						require.Zero(t, elapsed)
					}
				})
			})
		}
	}
}

func TestSlowClients_BlockOwnResourceBriefly(t *testing.T) {
	for _, tt := range slowRequests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := serveInMemory(t, newService(t, httpfence.Config{}).guard.Wrap(http.HandlerFunc(respondAtLength)))
				s.open(tt.method, 7, tt.rest)
				status, elapsed := s.write(7)
				require.Equal(t, http.StatusOK, status)
				if tt.locks {
					require.Equal(t, httpfence.DefaultResponseTimeout, elapsed)
				} else {
					require.Zero(t, elapsed)
				}
			})
		})
	}
}

// A client that does not read must not use up the time that the handler has for its write.
func TestSlowClients_DoNotTimeOutHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const handlerTimeout = 6 * time.Second
		handlerErr := make(chan error, 1)
		guard := newService(t, httpfence.Config{HandlerTimeout: handlerTimeout}).guard
		s := serveInMemory(t, guard.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			respondAtLength(w, r)
			handlerErr <- r.Context().Err()
		})))
		start := time.Now()
		s.open("POST", 7, "\r\n")
		require.NoError(t, <-handlerErr)
		require.Equal(t, handlerTimeout/2, time.Since(start))
	})
}

// No single write of the response takes as long as a second.
func TestSlowClients_TrickledResponseIsAborted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := serveInMemory(t, newService(t, httpfence.Config{}).guard.Wrap(http.HandlerFunc(respondAtLength)))
		result := readSlowly(s.open("POST", 7, "Response: long\r\n\r\n"))
		status, elapsed := s.write(7)
		require.Equal(t, http.StatusOK, status)
		require.Equal(t, httpfence.DefaultResponseTimeout, elapsed)
		require.ErrorIs(t, <-result, io.ErrUnexpectedEOF, "the response must not look complete")
	})
}

// A middleware hides the deadlines of the connection, and swallows panics. The guard then cannot
// abort the response, so it must not drop a part of it.
func TestSlowClients_ResponseWithoutDeadlinesIsComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		guarded := newService(t, httpfence.Config{}).guard.Wrap(http.HandlerFunc(respondAtLength))
		s := serveInMemory(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			defer func() { _ = recover() }()
			guarded.ServeHTTP(struct{ http.ResponseWriter }{w}, r)
		}))
		resp, err := http.ReadResponse(bufio.NewReader(s.open("POST", 7, "Response: long\r\n\r\n")), nil)
		require.NoError(t, err)
		time.Sleep(2 * httpfence.DefaultResponseTimeout)
		received, err := io.Copy(io.Discard, resp.Body)
		require.NoError(t, err)
		require.EqualValues(t, longResponseWrites*8*socketBytes, received)
	})
}

// readSlowly reads a response in the background, and sends the error that ends its body. That is
// io.EOF for a complete response.
func readSlowly(conn net.Conn) <-chan error {
	result := make(chan error, 1)
	go func() {
		resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
		for err == nil {
			time.Sleep(700 * time.Millisecond)
			_, err = io.CopyN(io.Discard, resp.Body, 8*socketBytes)
		}
		result <- err
	}()
	return result
}

func TestResponseTimeout_ExcludesTimeBetweenWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = time.Second
		guard := newService(t, httpfence.Config{ResponseTimeout: timeout}).guard
		s := serveInMemory(t, guard.Wrap(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, "first")
			time.Sleep(2 * timeout)
			_, _ = io.WriteString(w, "second")
		})))
		status, _ := s.write(7)
		require.Equal(t, http.StatusOK, status)
	})
}

// A client gets its response, and keeps its connection. Other requests then fill the budget. If the
// first response still had its reservation, the budget would reclaim that, and so break the
// connection. With HTTP/2, the server would crash.
func TestSlowClients_FinishedResponseIsNotReclaimed(t *testing.T) {
	for name, handler := range map[string]http.HandlerFunc{
		"handler answers":               func(w http.ResponseWriter, _ *http.Request) { sendFailure(w) },
		"router answers after a return": silentHandlers["return"],
		"router answers after a panic":  silentHandlers["panic"],
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cfg := httpfence.Config{MaxRequests: 2, MaxRequestBytes: 4096}
				s := serveInMemory(t, answerLate(newService(t, cfg).guard, handler, sendFailure))
				conn := s.open("POST", 1, "\r\n")
				require.Equal(t, http.StatusInternalServerError, statusOf(t, conn))
				for range 20 {
					s.open("POST", 2, "Content-Length: 100\r\n\r\n")
				}
				_, err := io.WriteString(conn, "GET /documents/1 HTTP/1.1\r\nHost: h\r\n\r\n")
				require.NoError(t, err)
				require.Equal(t, http.StatusInternalServerError, statusOf(t, conn))
			})
		})
	}
}

func TestSlowClients_OldestBodyIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bodyBytes = 256 << 10
		// The budget holds two bodies and the response that rejects another, but not three bodies.
		cfg := httpfence.Config{MaxRequests: 2, MaxRequestBytes: bodyBytes + bodyBytes/4}
		s := serveInMemory(t, newService(t, cfg).guard.Wrap(http.NotFoundHandler()))
		start := time.Now()
		var conns []net.Conn
		for i := range 3 {
			conns = append(conns, s.open("POST", i, fmt.Sprintf("Content-Length: %d\r\n\r\n%*s", bodyBytes, bodyBytes-1, "")))
		}
		require.Equal(t, http.StatusServiceUnavailable, statusOf(t, conns[0]))
		require.Zero(t, time.Since(start))
		for _, conn := range conns[1:] {
			_, err := io.WriteString(conn, "x")
			require.NoError(t, err)
			require.Equal(t, http.StatusNotFound, statusOf(t, conn))
		}
	})
}
