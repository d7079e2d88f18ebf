package objectfence

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	goleak.VerifyTestMain(m)
}

// newGuard returns a guard that skips the check of its store, so that a test's faults hit the
// guard's own requests.
func newGuard(t testing.TB, store Store) *Guard {
	t.Helper()
	g, err := New(Config{Store: store})
	require.NoError(t, err)
	g.checked.Store(true)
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
	store Store
}

func (g listGuard) Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return g.Do(ctx, w, add(entry))
}

func (g listGuard) Accept(ctx context.Context, w token.Write) error { return g.Guard.Accept(ctx, w) }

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
	content, err := g.Read(ctx, token.Write{Resource: resource, Token: t})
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

func (s *memStore) List(ctx context.Context, prefix Name) ([]Name, error) {
	return s.names(prefix), ctx.Err()
}

func (s *memStore) Remove(ctx context.Context, name Name) error {
	if err := errors.Join(name.Validate(), ctx.Err()); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.objects, name)
	return nil
}

func (s *memStore) Open(ctx context.Context, name Name) (io.ReadCloser, error) {
	object, err := s.Get(ctx, name)
	return io.NopCloser(bytes.NewReader(object.Body)), err
}

func (s *memStore) Upload(ctx context.Context, name Name, body io.Reader) error {
	data, err := io.ReadAll(body)
	if err == nil {
		_, err = s.PutIf(ctx, name, data, Absent)
	}
	return err
}

// hookStore calls each hook once: beforeOpen before the first Open, and
// afterUpload after the first Upload, whose result it replaces.
type hookStore struct {
	Store
	beforeOpen  func()
	afterUpload func() error
}

func (s *hookStore) Open(ctx context.Context, name Name) (io.ReadCloser, error) {
	if hook := s.beforeOpen; hook != nil {
		s.beforeOpen = nil
		hook()
	}
	return s.Store.Open(ctx, name)
}

func (s *hookStore) Upload(ctx context.Context, name Name, body io.Reader) error {
	err := s.Store.Upload(ctx, name, body)
	if hook := s.afterUpload; hook != nil && err == nil {
		s.afterUpload = nil
		return hook()
	}
	return err
}

// overwrite writes "other" to resource "r" n times through a new guard.
func overwrite(t *testing.T, store Store, fence token.Token, n int) {
	t.Helper()
	for range n {
		_, err := newGuard(t, store).Do(t.Context(), token.Write{Resource: "r", Token: fence}, put("other"))
		require.NoError(t, err)
	}
}

// collect deletes the unreferenced versions of resource "r" through a new guard.
func collect(t *testing.T, store Store) (deleted int) {
	t.Helper()
	deleted, err := newGuard(t, store).DeleteUnreferenced(t.Context(), "r")
	require.NoError(t, err)
	return deleted
}

func sumOf(body []byte) string { return fmt.Sprintf("%x", sha256.Sum256(body)) }

// NewMemStore is exported for conformance_test.go, which must be an external test
// because storetest imports this package.
func NewMemStore() Store { return newMemStore() }
