// Package storetest is a conformance suite for [objectfence.Store]
// implementations. It does not test durability across crashes.
package storetest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/objectfence"
)

// reporter is the subset of testing.T that the suite uses. The suite's own tests
// replace it to observe failures.
type reporter interface {
	Helper()
	Fatalf(format string, args ...any)
}

type testCase struct {
	name  string
	check func(ctx context.Context, t reporter, store objectfence.Store)
}

// Run runs the suite as subtests of t. Each subtest calls open, which must return
// an empty store and register any cleanup with t.Cleanup.
func Run(t *testing.T, open func(t *testing.T) objectfence.Store) {
	t.Helper()
	for _, tc := range testCases {
		t.Run(tc.name, func(t *testing.T) {
			tc.check(t.Context(), t, open(t))
		})
	}
}

var testCases = []testCase{
	{"NotFound", testNotFound},
	{"RoundTrip", testRoundTrip},
	{"BodiesAreCopied", testBodiesAreCopied},
	{"Create", testCreate},
	{"Replace", testReplace},
	{"WrongETag", testWrongETag},
	{"ReplaceMissing", testReplaceMissing},
	{"Names", testNames},
	{"InvalidNames", testInvalidNames},
	{"CanceledContext", testCanceledContext},
	{"ConcurrentPuts", testConcurrentPuts},
	{"NoLostUpdates", testNoLostUpdates},
	{"NoTornReads", testNoTornReads},
	{"Stream", testStream},
	{"FailedUpload", testFailedUpload},
	{"ListAndRemove", testListAndRemove},
	{"Check", testCheck},
}

const unknownETag objectfence.ETag = `"storetest-was-never-issued"`

func mustPut(
	ctx context.Context, t reporter, store objectfence.Store, name objectfence.Name, body string, match objectfence.ETag,
) {
	t.Helper()
	etag, err := store.PutIf(ctx, name, []byte(body), match)
	if err != nil {
		t.Fatalf("PutIf of %s with ETag %q: %v", name, match, err)
	}
	if got := mustGet(ctx, t, store, name, body); etag != objectfence.Absent && etag != got {
		t.Fatalf("PutIf of %s returned ETag %q, and Get %q", name, etag, got)
	}
}

// mustGet checks an object's body and returns its ETag.
func mustGet(ctx context.Context, t reporter, store objectfence.Store, name objectfence.Name, body string) objectfence.ETag {
	t.Helper()
	object, err := store.Get(ctx, name)
	if err != nil {
		t.Fatalf("Get of %s: %v", name, err)
	}
	if string(object.Body) != body {
		t.Fatalf("Get of %s returned %d bytes (%.40q), want %d bytes (%.40q)", name, len(object.Body), object.Body, len(body), body)
	}
	if object.ETag == objectfence.Absent {
		t.Fatalf("Get of %s returned no ETag", name)
	}
	return object.ETag
}

// mustConflict checks that PutIf fails its precondition and changes nothing.
func mustConflict(ctx context.Context, t reporter, store objectfence.Store, name objectfence.Name, match objectfence.ETag) {
	t.Helper()
	before, beforeErr := store.Get(ctx, name)
	_, err := store.PutIf(ctx, name, []byte("must not be written"), match)
	if !errors.Is(err, objectfence.ErrPreconditionFailed) {
		t.Fatalf("PutIf of %s with ETag %q returned %v, want ErrPreconditionFailed", name, match, err)
	}
	after, afterErr := store.Get(ctx, name)
	if before.ETag != after.ETag || !bytes.Equal(before.Body, after.Body) || (beforeErr == nil) != (afterErr == nil) {
		t.Fatalf("failed PutIf of %s changed the object from %.40q to %.40q (%v, %v)",
			name, before.Body, after.Body, beforeErr, afterErr)
	}
}

func testNotFound(ctx context.Context, t reporter, store objectfence.Store) {
	if _, err := store.Get(ctx, "nothing"); !errors.Is(err, objectfence.ErrNotFound) {
		t.Fatalf("Get of a missing object returned %v, want ErrNotFound", err)
	}
}

func testRoundTrip(ctx context.Context, t reporter, store objectfence.Store) {
	for name, body := range map[objectfence.Name]string{
		"empty": "", "text": "hello", "bytes": "\x00\xff\r\n\x1f\x8b", "long": strings.Repeat("0123456789abcdef", 1<<16),
	} {
		mustPut(ctx, t, store, name, body, objectfence.Absent)
	}
	mustGet(ctx, t, store, "text", "hello")
}

func testBodiesAreCopied(ctx context.Context, t reporter, store objectfence.Store) {
	body := []byte("original")
	if _, err := store.PutIf(ctx, "a", body, objectfence.Absent); err != nil {
		t.Fatalf("PutIf: %v", err)
	}
	copy(body, "altered..")
	object, err := store.Get(ctx, "a")
	if err != nil || string(object.Body) != "original" {
		t.Fatalf("the caller altered its slice after PutIf, and Get returned %.40q, %v", object.Body, err)
	}
	copy(object.Body, "altered..")
	mustGet(ctx, t, store, "a", "original")
}

func testCreate(ctx context.Context, t reporter, store objectfence.Store) {
	mustPut(ctx, t, store, "a", "first", objectfence.Absent)
	mustConflict(ctx, t, store, "a", objectfence.Absent)
	mustPut(ctx, t, store, "b", "another name", objectfence.Absent)
}

func testReplace(ctx context.Context, t reporter, store objectfence.Store) {
	mustPut(ctx, t, store, "a", "first", objectfence.Absent)
	first := mustGet(ctx, t, store, "a", "first")
	mustPut(ctx, t, store, "a", "second", first)
	second := mustGet(ctx, t, store, "a", "second")
	if first == second {
		t.Fatalf("different bodies share ETag %q", first)
	}
	mustConflict(ctx, t, store, "a", first)
	mustPut(ctx, t, store, "a", "third", second)
	mustConflict(ctx, t, store, "a", second)
}

func testWrongETag(ctx context.Context, t reporter, store objectfence.Store) {
	mustPut(ctx, t, store, "a", "first", objectfence.Absent)
	mustPut(ctx, t, store, "b", "b body", objectfence.Absent)
	mustConflict(ctx, t, store, "a", unknownETag)
	mustConflict(ctx, t, store, "a", mustGet(ctx, t, store, "b", "b body"))
}

func testReplaceMissing(ctx context.Context, t reporter, store objectfence.Store) {
	mustPut(ctx, t, store, "b", "b body", objectfence.Absent)
	mustConflict(ctx, t, store, "a", unknownETag)
	mustConflict(ctx, t, store, "a", mustGet(ctx, t, store, "b", "b body"))
}

func testNames(ctx context.Context, t reporter, store objectfence.Store) {
	long := objectfence.Name(strings.Repeat("n", objectfence.MaxNameBytes-1))
	all := []objectfence.Name{
		"a", "b", "a.b", "a-b", "a_b", "ab", "a..", "-", "_", "0", "a.pointer", "a.version.0", long, long + "a", long + "b",
	}
	for _, name := range all {
		mustPut(ctx, t, store, name, "body of "+string(name), objectfence.Absent)
	}
	for _, name := range all {
		mustGet(ctx, t, store, name, "body of "+string(name))
	}
}

func testInvalidNames(ctx context.Context, t reporter, store objectfence.Store) {
	for _, name := range []objectfence.Name{
		"", ".", "..", ".hidden", "../a", "a/b", "/a", `a\b`, "a b", "A", "a\x00", "a%2fb", "ä", "a?b", "a#b", "a:b", "a\n",
		objectfence.Name(strings.Repeat("n", objectfence.MaxNameBytes+1)),
	} {
		if _, err := store.Get(ctx, name); !errors.Is(err, token.ErrInvalid) {
			t.Fatalf("Get of %.40q returned %v, want token.ErrInvalid", string(name), err)
		}
		_, openErr := store.Open(ctx, name)
		for method, err := range map[string]error{
			"Open": openErr, "Upload": store.Upload(ctx, name, strings.NewReader("x")), "Remove": store.Remove(ctx, name),
		} {
			if !errors.Is(err, token.ErrInvalid) {
				t.Fatalf("%s of %.40q returned %v, want token.ErrInvalid", method, string(name), err)
			}
		}
		for _, match := range []objectfence.ETag{objectfence.Absent, unknownETag} {
			if _, err := store.PutIf(ctx, name, []byte("x"), match); !errors.Is(err, token.ErrInvalid) {
				t.Fatalf("PutIf of %.40q returned %v, want token.ErrInvalid", string(name), err)
			}
		}
	}
}

func testCanceledContext(ctx context.Context, t reporter, store objectfence.Store) {
	done, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := store.Get(done, "a"); !errors.Is(err, context.Canceled) {
		t.Fatalf("Get with a canceled context returned %v, want context.Canceled", err)
	}
	if _, err := store.PutIf(done, "a", []byte("x"), objectfence.Absent); !errors.Is(err, context.Canceled) {
		t.Fatalf("PutIf with a canceled context returned %v, want context.Canceled", err)
	}
	if _, err := store.Get(ctx, "a"); !errors.Is(err, objectfence.ErrNotFound) {
		t.Fatalf("Get after a canceled PutIf returned %v, want ErrNotFound", err)
	}
}

func testStream(ctx context.Context, t reporter, store objectfence.Store) {
	if _, err := store.Open(ctx, "nothing"); !errors.Is(err, objectfence.ErrNotFound) {
		t.Fatalf("Open of a missing object returned %v, want ErrNotFound", err)
	}
	for name, body := range map[objectfence.Name]string{"empty": "", "long": strings.Repeat("0123456789", 1<<17)} {
		// HalfReader hides the length and the Seek method.
		if err := store.Upload(ctx, name, iotest.HalfReader(strings.NewReader(body))); err != nil {
			t.Fatalf("Upload of %s: %v", name, err)
		}
		r, err := store.Open(ctx, name)
		if err != nil {
			t.Fatalf("Open of %s: %v", name, err)
		}
		got, err := io.ReadAll(r)
		if err := errors.Join(err, r.Close()); err != nil || string(got) != body {
			t.Fatalf("reading %s returned %d bytes and %v, want the %d bytes uploaded", name, len(got), err, len(body))
		}
	}
}

func testFailedUpload(ctx context.Context, t reporter, store objectfence.Store) {
	body := io.MultiReader(strings.NewReader("start"), iotest.ErrReader(io.ErrUnexpectedEOF))
	if err := store.Upload(ctx, "a", body); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Fatalf("Upload of a truncated body returned %v, want io.ErrUnexpectedEOF", err)
	}
	done, cancel := context.WithCancel(ctx)
	cancel()
	if err := store.Upload(done, "b", strings.NewReader("x")); !errors.Is(err, context.Canceled) {
		t.Fatalf("Upload with a canceled context returned %v, want context.Canceled", err)
	}
}

func testListAndRemove(ctx context.Context, t reporter, store objectfence.Store) {
	for _, name := range []objectfence.Name{"a.1", "a.2", "a.3", "ab", "b"} {
		mustPut(ctx, t, store, name, "body", objectfence.Absent)
	}
	for range 2 {
		if err := store.Remove(ctx, "a.2"); err != nil {
			t.Fatalf("Remove: %v", err)
		}
	}
	for prefix, want := range map[objectfence.Name][]objectfence.Name{"": {"a.1", "a.3", "ab", "b"}, "a.": {"a.1", "a.3"}, "c": nil} {
		got, err := store.List(ctx, prefix)
		slices.Sort(got)
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("List of %q returned %q, %v, want %q", prefix, got, err, want)
		}
	}
}

func testCheck(ctx context.Context, t reporter, store objectfence.Store) {
	if err := concurrently(4, func(int) error { return objectfence.Check(ctx, store) }); err != nil {
		t.Fatalf("Check: %v", err)
	}
}

// concurrently runs n calls of do in parallel and joins their errors.
func concurrently(n int, do func(i int) error) error {
	begin := make(chan struct{})
	errs := make([]error, n)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			<-begin
			errs[i] = do(i)
		})
	}
	close(begin)
	wg.Wait()
	return errors.Join(errs...)
}

func testConcurrentPuts(ctx context.Context, t reporter, store objectfence.Store) {
	const rounds, callers = 5, 12
	for round := range rounds {
		match := objectfence.Absent
		if round > 0 {
			object, err := store.Get(ctx, "a")
			if err != nil {
				t.Fatalf("Get: %v", err)
			}
			match = object.ETag
		}
		var mu sync.Mutex
		var winners []string
		err := concurrently(callers, func(i int) error {
			body := fmt.Sprintf("caller %d of round %d", i, round)
			_, err := store.PutIf(ctx, "a", []byte(body), match)
			if errors.Is(err, objectfence.ErrPreconditionFailed) {
				return nil
			}
			mu.Lock()
			defer mu.Unlock()
			winners = append(winners, body)
			return err
		})
		if err != nil {
			t.Fatalf("PutIf: %v", err)
		}
		if len(winners) != 1 {
			t.Fatalf("%d concurrent PutIf calls with ETag %q: %d succeeded, want 1: %q", callers, match, len(winners), winners)
		}
		mustGet(ctx, t, store, "a", winners[0])
	}
}

// maxTries limits the attempts of one increment. It is far above the expected
// number of conflicts, because a store may also report spurious ones.
const maxTries = 1000

func testNoLostUpdates(ctx context.Context, t reporter, store objectfence.Store) {
	const callers, each = 6, 8
	err := concurrently(callers, func(int) error {
		for range each {
			if err := increment(ctx, store); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		t.Fatalf("increment: %v", err)
	}
	mustGet(ctx, t, store, "count", strconv.Itoa(callers*each))
}

// increment adds one to a counter with a compare-and-swap loop.
func increment(ctx context.Context, store objectfence.Store) error {
	for range maxTries {
		count := 0
		object, err := store.Get(ctx, "count")
		if err == nil {
			count, err = strconv.Atoi(string(object.Body))
		} else if errors.Is(err, objectfence.ErrNotFound) {
			err = nil
		}
		if err != nil {
			return err
		}
		_, err = store.PutIf(ctx, "count", []byte(strconv.Itoa(count+1)), object.ETag)
		if !errors.Is(err, objectfence.ErrPreconditionFailed) {
			return err
		}
	}
	return fmt.Errorf("PutIf with a fresh ETag failed %d times", maxTries)
}

func testNoTornReads(ctx context.Context, t reporter, store objectfence.Store) {
	const size, puts, readers = 1 << 18, 20, 3
	body := func(n int) string { return string(bytes.Repeat([]byte{byte('a' + n)}, size+n)) }
	mustPut(ctx, t, store, "a", body(0), objectfence.Absent)
	written := make(chan struct{})
	err := concurrently(1+readers, func(i int) error {
		if i == 0 {
			defer close(written)
			for n := 1; n <= puts; n++ {
				object, err := store.Get(ctx, "a")
				if err != nil {
					return err
				}
				if _, err := store.PutIf(ctx, "a", []byte(body(n)), object.ETag); err != nil {
					return err
				}
			}
			return nil
		}
		// The last read must begin after the writes. Otherwise a reader could get the first
		// version, be delayed until the writer has finished, and return without reading any other.
		for last := false; !last; {
			select {
			case <-written:
				last = true
			default:
			}
			object, err := store.Get(ctx, "a")
			if err != nil {
				return err
			}
			if n := len(object.Body) - size; n < 0 || n > puts || string(object.Body) != body(n) {
				return fmt.Errorf("torn read of %d bytes", len(object.Body))
			}
		}
		return nil
	})
	if err != nil {
		t.Fatalf("%v", err)
	}
}
