package objectfence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/token"
)

func TestMain(m *testing.M) {
	if os.Getenv(childEnv) != "" {
		os.Exit(child(os.Getenv(childEnv)))
	}
	goleak.VerifyTestMain(m)
}

func newGuard(t testing.TB, store Store) *Guard {
	t.Helper()
	g, err := New(Config{Store: store})
	require.NoError(t, err)
	return g
}

// put returns a change function that sets the content to body.
func put(body string) func(context.Context, []byte) (Update, error) {
	return func(context.Context, []byte) (Update, error) {
		return Update{Body: []byte(body), Value: []byte("wrote " + body)}, nil
	}
}

func mustNotRun(t *testing.T) func(context.Context, []byte) (Update, error) {
	return func(context.Context, []byte) (Update, error) {
		t.Error("unexpected call of change function")
		return Update{}, nil
	}
}

func contentOf(t *testing.T, g *Guard, resource string) string {
	t.Helper()
	content, err := g.Current(context.Background(), resource)
	require.NoError(t, err)
	return string(content.Body)
}

// listGuard implements fencetest.Guard with one entry per line.
type listGuard struct {
	*Guard
	reopen func() Store
}

func (g listGuard) Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return g.Do(ctx, w, add(entry))
}

func (g listGuard) AppendStrict(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return g.DoStrict(ctx, w, add(entry))
}

func add(entry string) func(context.Context, []byte) (Update, error) {
	return func(_ context.Context, old []byte) (Update, error) {
		list := append(lines(old), entry)
		if strings.HasPrefix(entry, "fail") {
			return Update{}, errors.New(entry)
		}
		return Update{Body: []byte(strings.Join(list, "\n")), Value: []byte(strconv.Itoa(len(list)))}, nil
	}
}

func (g listGuard) Entries(ctx context.Context, resource string) ([]string, error) {
	content, err := g.Current(ctx, resource)
	return lines(content.Body), err
}

func (g listGuard) ReadEntries(ctx context.Context, resource string, t token.Token, checked func()) ([]string, error) {
	content, err := g.Read(ctx, resource, t)
	if err == nil {
		checked()
	}
	return lines(content.Body), err
}

func lines(body []byte) []string {
	if len(body) == 0 {
		return nil
	}
	return strings.Split(string(body), "\n")
}

// memStore is an in-memory Store with fault injection.
type memStore struct {
	mu      sync.Mutex
	objects map[Name]Object
	puts    int // successful writes
	// intercept, if set, wraps each PutIf of a pointer. It runs without mu.
	intercept func(put func() (ETag, error)) (ETag, error)
}

var errLost = errors.New("response lost")

func newMemStore() *memStore { return &memStore{objects: make(map[Name]Object)} }

func (s *memStore) Get(ctx context.Context, name Name) (Object, error) {
	if err := name.Validate(); err != nil {
		return Object{}, err
	}
	if ctx.Err() != nil {
		return Object{}, ctx.Err()
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	object, found := s.objects[name]
	if !found {
		return Object{}, ErrNotFound
	}
	return Object{Body: bytes.Clone(object.Body), ETag: object.ETag}, nil
}

func (s *memStore) PutIf(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
	if err := name.Validate(); err != nil {
		return Absent, err
	}
	if ctx.Err() != nil {
		return Absent, ctx.Err()
	}
	put := func() (ETag, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.objects[name].ETag != match {
			return Absent, ErrPreconditionFailed
		}
		s.puts++
		etag := ETag(fmt.Sprintf("%q", fmt.Sprint(s.puts)))
		s.objects[name] = Object{Body: bytes.Clone(body), ETag: etag}
		return etag, nil
	}
	s.mu.Lock()
	intercept := s.intercept
	s.mu.Unlock()
	if intercept != nil && strings.HasSuffix(string(name), ".pointer") {
		return intercept(put)
	}
	return put()
}

func (s *memStore) setFault(intercept func(put func() (ETag, error)) (ETag, error)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.intercept = intercept
}

// names lists the objects that begin with prefix.
func (s *memStore) names(prefix Name) (names []Name) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for name := range s.objects {
		if strings.HasPrefix(string(name), string(prefix)) {
			names = append(names, name)
		}
	}
	return names
}

func (s *memStore) remove(name Name) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.objects, name)
}

// server is an HTTP object store with fault injection.
type server struct {
	mu      sync.Mutex
	objects map[string]storedObject
	puts    int
	// fault, if set, handles each request and may delegate to serve.
	fault func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc)
	// ignores lists the precondition headers to ignore.
	ignores []string
}

type storedObject struct{ body, etag string }

func newServer(t *testing.T) (*server, *HTTPStore) {
	s := &server{objects: make(map[string]storedObject)}
	listener := httptest.NewServer(s)
	client := &http.Client{Transport: &http.Transport{}}
	t.Cleanup(func() {
		client.CloseIdleConnections()
		listener.Close()
	})
	store, err := NewHTTPStore(client, listener.URL+"/bucket/")
	require.NoError(t, err)
	return s, store
}

func (s *server) setFault(fault func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.fault = fault
}

// once injects fault into the next PUT of a pointer.
func (s *server) once(fault func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc)) {
	s.setFault(func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
		if r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, ".pointer") {
			s.setFault(nil)
			fault(w, r, serve)
			return
		}
		serve(w, r)
	})
}

func (s *server) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	fault := s.fault
	s.mu.Unlock()
	if fault != nil {
		fault(w, r, s.serve)
		return
	}
	s.serve(w, r)
}

func (s *server) serve(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		w.WriteHeader(http.StatusBadRequest)
		return
	}
	name, found := strings.CutPrefix(r.URL.Path, "/bucket/")
	if !found {
		w.WriteHeader(http.StatusForbidden)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	now, found := s.objects[name]
	switch r.Method {
	case http.MethodGet:
		if !found {
			w.WriteHeader(http.StatusNotFound)
			return
		}
		w.Header().Set("ETag", now.etag)
		_, _ = io.WriteString(w, now.body)
	case http.MethodPut:
		ifMatch, ifNone := r.Header.Get("If-Match"), r.Header.Get("If-None-Match")
		for _, ignored := range s.ignores {
			if ignored == "If-Match" {
				ifMatch = ""
			} else {
				ifNone = ""
			}
		}
		if ifMatch != "" && ifMatch != now.etag || ifNone == "*" && found {
			w.WriteHeader(http.StatusPreconditionFailed)
			return
		}
		s.puts++
		etag := fmt.Sprintf(`"put-%d"`, s.puts)
		s.objects[name] = storedObject{string(body), etag}
		w.Header().Set("ETag", etag)
		w.WriteHeader(http.StatusOK)
	default:
		w.WriteHeader(http.StatusMethodNotAllowed)
	}
}

// closeAfter writes raw text and closes the connection.
func closeAfter(w http.ResponseWriter, text string) {
	conn, buffered, err := w.(http.Hijacker).Hijack()
	if err != nil {
		panic(err)
	}
	_, _ = buffered.WriteString(text)
	_ = buffered.Flush()
	_ = conn.Close()
}

// serveAndDiscard handles r without responding and returns the status.
func serveAndDiscard(serve http.HandlerFunc, r *http.Request) int {
	recorder := httptest.NewRecorder()
	serve(recorder, r)
	return recorder.Code
}

// NewMemStore and NewServedStore are exported for conformance_test.go, which must
// be an external test because storetest imports this package.
func NewMemStore() Store { return newMemStore() }

func NewServedStore(t *testing.T) Store {
	_, store := newServer(t)
	return store
}
