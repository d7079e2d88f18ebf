package storetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/objectfence"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

// fakeStore implements Get, PutIf and Remove in memory, with an optional bug.
type fakeStore struct {
	objectfence.Store
	bug string

	mu      sync.Mutex
	objects map[objectfence.Name]objectfence.Object
	puts    int
}

func newFakeStore(bug string) *fakeStore {
	return &fakeStore{bug: bug, objects: make(map[objectfence.Name]objectfence.Object)}
}

func (s *fakeStore) Get(ctx context.Context, name objectfence.Name) (objectfence.Object, error) {
	if err := errors.Join(name.Validate(), ctx.Err()); err != nil {
		return objectfence.Object{}, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	object, ok := s.objects[name]
	if !ok {
		return object, objectfence.ErrNotFound
	}
	if s.bug == "torn reads" && s.puts > 1 {
		object.Body = object.Body[:len(object.Body)/2]
	}
	object.Body = bytes.Clone(object.Body)
	return object, nil
}

func (s *fakeStore) PutIf(
	ctx context.Context, name objectfence.Name, body []byte, match objectfence.ETag,
) (objectfence.ETag, error) {
	if err := errors.Join(name.Validate(), ctx.Err()); err != nil {
		return objectfence.Absent, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.bug == "ignores If-None-Match" && match == objectfence.Absent:
	case s.bug == "ignores If-Match" && match != objectfence.Absent:
	case s.bug == "ignores If-Match if missing" && s.objects[name].ETag == objectfence.Absent:
	case s.objects[name].ETag != match:
		return objectfence.Absent, objectfence.ErrPreconditionFailed
	}
	if s.bug == "racy check" {
		s.mu.Unlock()
		time.Sleep(time.Second) // fake time: lets every other writer pass the check
		s.mu.Lock()
	}
	if s.bug != "constant ETag" {
		s.puts++
	}
	etag := objectfence.ETag(fmt.Sprintf(`"%d"`, s.puts))
	s.objects[name] = objectfence.Object{Body: bytes.Clone(body), ETag: etag}
	return etag, nil
}

func (s *fakeStore) Remove(_ context.Context, name objectfence.Name) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.objects, name)
	return nil
}

type panicReporter struct{}

func (panicReporter) Helper()               {}
func (panicReporter) Fatalf(string, ...any) { panic("test failed") }

func TestCheck_DetectsBrokenStores(t *testing.T) {
	require.ErrorIs(t, objectfence.Check(t.Context(), nil), token.ErrInvalid)
	for _, bug := range []string{"ignores If-None-Match", "ignores If-Match", "ignores If-Match if missing", "constant ETag"} {
		store := newFakeStore(bug)
		for range 2 {
			require.ErrorIs(t, objectfence.Check(t.Context(), store), objectfence.ErrNoConditionalWrites, bug)
		}
		require.Empty(t, store.objects)
	}
}

func TestRun_DetectsBrokenStores(t *testing.T) {
	for _, tc := range []testCase{
		{"ignores If-None-Match", testCreate},
		{"ignores If-Match", testWrongETag},
		{"ignores If-Match if missing", testReplaceMissing},
		{"constant ETag", testReplace},
		{"racy check", testConcurrentPuts},
		{"racy check", testNoLostUpdates},
		{"torn reads", testNoTornReads},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tc.check(t.Context(), t, newFakeStore(""))
				require.PanicsWithValue(t, "test failed", func() {
					tc.check(t.Context(), panicReporter{}, newFakeStore(tc.name))
				})
			})
		})
	}
}
