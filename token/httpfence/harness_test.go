package httpfence_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	goleak.VerifyTestMain(m)
}

// discardLog hides the server's reports of intentional panics.
var discardLog = log.New(io.Discard, "", 0)

const testTimeout = 20 * time.Second

// service is a guarded handler under test.
type service struct {
	t       *testing.T
	store   *faultyStore
	guard   *httpfence.Guard
	server  *httptest.Server
	handler http.Handler // called directly if server is nil
}

func documents(t *testing.T) func(*http.Request) (string, error) {
	t.Helper()
	resource, err := httpfence.ByPath("/documents/")
	require.NoError(t, err)
	return resource
}

// serve starts a TCP server. Config.Resource defaults to ByPath("/documents/").
func serve(t *testing.T, cfg httpfence.Config, handler http.HandlerFunc) *service {
	t.Helper()
	s := newService(t, cfg)
	s.listen(s.guard.Wrap(handler))
	return s
}

func newService(t *testing.T, cfg httpfence.Config) *service {
	t.Helper()
	if cfg.Resource == nil {
		cfg.Resource = documents(t)
	}
	store := &faultyStore{}
	guard, err := httpfence.New(store, cfg)
	require.NoError(t, err)
	return &service{t: t, store: store, guard: guard}
}

func (s *service) listen(handler http.Handler) {
	s.server = httptest.NewUnstartedServer(handler)
	s.server.Config.ErrorLog = discardLog
	s.server.Start()
	// Prevent net/http from retrying requests, which it does only on reused
	// connections.
	s.server.Client().Transport.(*http.Transport).DisableKeepAlives = true
	s.t.Cleanup(s.server.Close)
}

// call describes a request. A zero token omits the header.
type call struct {
	method, path, body string // default: POST /documents/7
	token              token.Token
	header             http.Header
}

func (c call) request(ctx context.Context, base string) *http.Request {
	if c.method == "" {
		c.method = http.MethodPost
	}
	if c.path == "" {
		c.path = "/documents/7"
	}
	req, err := http.NewRequestWithContext(ctx, c.method, base+c.path, strings.NewReader(c.body))
	if err != nil {
		panic(err)
	}
	maps.Copy(req.Header, c.header)
	if c.token != 0 {
		req.Header.Set(httpfence.TokenHeader, c.token.String())
	}
	return req
}

// reply is a fully read response.
type reply struct {
	status  int
	header  http.Header
	body    string
	problem *httpfence.Problem // nil if the handler responded
}

func (s *service) do(c call) reply {
	s.t.Helper()
	r, err := s.try(context.Background(), c)
	require.NoError(s.t, err)
	return r
}

func (s *service) try(ctx context.Context, c call) (reply, error) {
	if s.server == nil {
		w := httptest.NewRecorder()
		s.handler.ServeHTTP(w, c.request(ctx, "http://service"))
		return read(w.Result())
	}
	resp, err := s.server.Client().Do(c.request(ctx, s.server.URL))
	if err != nil {
		return reply{}, err
	}
	return read(resp)
}

func read(resp *http.Response) (reply, error) {
	defer resp.Body.Close()
	r := reply{status: resp.StatusCode, header: resp.Header}
	err := httpfence.Error(resp)
	if problem, ok := err.(*httpfence.Problem); ok {
		r.problem = problem
		return r, nil
	}
	if err != nil {
		return r, err
	}
	body, err := io.ReadAll(resp.Body)
	r.body = string(body)
	return r, err
}

func (r reply) requireProblem(t *testing.T, status int, name string) *httpfence.Problem {
	t.Helper()
	require.NotNil(t, r.problem, "status %d: %s", r.status, r.body)
	require.Equal(t, httpfence.ProblemBase+name, r.problem.Type)
	require.Equal(t, status, r.status)
	require.Equal(t, status, r.problem.Status)
	require.Equal(t, "no-store", r.header.Get("Cache-Control"))
	return r.problem
}

// highest returns the fence of a resource.
func (s *service) highest(resource string) token.Token {
	s.t.Helper()
	highest, err := s.guard.Highest(context.Background(), resource)
	require.NoError(s.t, err)
	return highest
}

// raw sends bytes on a new connection and reads the response.
func (s *service) raw(bytes string, closeWrite bool) reply {
	s.t.Helper()
	conn := s.dial()
	_, err := io.WriteString(conn, bytes)
	require.NoError(s.t, err)
	if closeWrite {
		require.NoError(s.t, conn.(*net.TCPConn).CloseWrite())
	}
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(s.t, err)
	r, err := read(resp)
	require.NoError(s.t, err)
	return r
}

func (s *service) dial() net.Conn {
	s.t.Helper()
	conn, err := net.Dial("tcp", s.server.Listener.Addr().String())
	require.NoError(s.t, err)
	require.NoError(s.t, conn.SetDeadline(time.Now().Add(testTimeout)))
	s.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func await[T any](t *testing.T, from <-chan T) T {
	t.Helper()
	select {
	case v := <-from:
		return v
	case <-time.After(testTimeout):
		t.Fatal("timed out")
		panic("not reached")
	}
}

// faultyStore fails its nth call.
type faultyStore struct {
	httpfence.MemoryStore

	mu    sync.Mutex
	calls int
	fail  int  // number of the failing call, or zero
	after bool // fail after taking effect
}

type storeFault struct{ call int }

func (f storeFault) Error() string { return fmt.Sprintf("disk failure at call %d", f.call) }

// failNth makes the Nth call from now on fail.
func (f *faultyStore) failNth(n int, after bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls, f.fail, f.after = 0, n, after
}

func (f *faultyStore) count() (after bool, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.calls++
	if f.calls == f.fail {
		return f.after, storeFault{f.calls}
	}
	return false, nil
}

func (f *faultyStore) Load(ctx context.Context, resource string) (token.Token, bool, error) {
	if _, err := f.count(); err != nil {
		return 0, false, err
	}
	return f.MemoryStore.Load(ctx, resource)
}

func (f *faultyStore) Save(ctx context.Context, resource string, fence token.Token) error {
	after, err := f.count()
	if err != nil && !after {
		return err
	}
	if saveErr := f.MemoryStore.Save(ctx, resource, fence); saveErr != nil {
		return saveErr
	}
	return err
}
