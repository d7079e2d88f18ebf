// Package storetest is a conformance suite for httpfence.Store implementations.
package storetest

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

// MaxIdempotencyKeys is the per-resource limit required of the store under test.
const MaxIdempotencyKeys = 8

// Run runs the suite as subtests of t. Each subtest calls open for an empty
// store.
func Run(t *testing.T, open func(t *testing.T) httpfence.Store) {
	t.Helper()
	for _, tc := range []struct {
		name  string
		check func(s *fixture)
	}{
		{"Empty", testEmpty},
		{"MonotonicFence", testMonotonicFence},
		{"Reset", testReset},
		{"RoundTrip", testRoundTrip},
		{"Delete", testDelete},
		{"Names", testNames},
		{"Eviction", testEviction},
		{"RecordsAreCopied", testRecordsAreCopied},
		{"ConcurrentResources", testConcurrentResources},
		{"RandomChanges", testRandomChanges},
	} {
		t.Run(tc.name, func(t *testing.T) { tc.check(&fixture{t: t, store: open(t)}) })
	}
}

type fixture struct {
	t     *testing.T
	store httpfence.Store
}

func (s *fixture) save(resource string, change httpfence.Change) {
	s.t.Helper()
	require.NoError(s.t, s.store.Save(context.Background(), resource, change))
}

func (s *fixture) load(resource string, key token.IdempotencyKey) httpfence.ResourceState {
	s.t.Helper()
	state, err := s.store.Load(context.Background(), resource, key)
	require.NoError(s.t, err)
	return state
}

// Pending returns a pending record.
func Pending(t token.Token, fingerprint byte) *httpfence.Record {
	return &httpfence.Record{Token: t, Fingerprint: httpfence.Fingerprint{fingerprint}}
}

// Completed returns a record whose response has a header, trailer and body.
func Completed(t token.Token, fingerprint byte) *httpfence.Record {
	r := Pending(t, fingerprint)
	r.Response = &httpfence.Response{
		Status:  http.StatusCreated,
		Header:  http.Header{"Content-Type": {"text/plain"}, "Link": {"<a>", "<b>"}, "X-Empty": {""}},
		Trailer: http.Header{"Digest": {"sum"}},
		Body:    []byte("body \x00\xff of " + t.String()),
	}
	return r
}

// Omitted returns a record whose response was too large to store.
func Omitted(t token.Token, fingerprint byte) *httpfence.Record {
	r := Pending(t, fingerprint)
	r.Response = &httpfence.Response{Status: http.StatusOK, Omitted: true}
	return r
}

func testEmpty(s *fixture) {
	require.Zero(s.t, s.load("a", ""))
	require.Zero(s.t, s.load("a", "op"))
	s.save("a", httpfence.Change{IdempotencyKey: "op"}) // nothing to delete
	require.Zero(s.t, s.load("a", "op"))
	s.save("a", httpfence.Change{Highest: 3})
	require.Equal(s.t, httpfence.ResourceState{Highest: 3}, s.load("a", ""))
	require.Equal(s.t, httpfence.ResourceState{Highest: 3}, s.load("a", "op"))
	require.Zero(s.t, s.load("b", ""))
}

func testMonotonicFence(s *fixture) {
	for _, step := range []struct{ save, want token.Token }{
		{5, 5}, {4, 5}, {0, 5}, {5, 5}, {1<<52 + 1, 1<<52 + 1}, {6, 1<<52 + 1},
	} {
		s.save("a", httpfence.Change{Highest: step.save})
		require.Equal(s.t, step.want, s.load("a", "").Highest, "after %s", step.save)
	}
	s.save("a", httpfence.Change{IdempotencyKey: "op", Record: Pending(3, 1)})
	require.Equal(s.t, token.Token(1<<52+1), s.load("a", "op").Highest)
}

func testReset(s *fixture) {
	s.save("a", httpfence.Change{Highest: 9, IdempotencyKey: "op", Record: Pending(9, 1)})
	s.save("a", httpfence.Change{Highest: 5, Reset: true})
	require.Equal(s.t, httpfence.ResourceState{Highest: 5, Record: Pending(9, 1)}, s.load("a", "op"))
}

func testRoundTrip(s *fixture) {
	empty := Pending(2, 9)
	empty.Response = &httpfence.Response{Status: http.StatusNoContent}
	for name, record := range map[token.IdempotencyKey]*httpfence.Record{
		"pending": Pending(2, 7), "completed": Completed(3, 8), "omitted": Omitted(4, 9), "empty": empty,
	} {
		s.save("a", httpfence.Change{Highest: 4, IdempotencyKey: name, Record: record})
		require.Equal(s.t, httpfence.ResourceState{Highest: 4, Record: record}, s.load("a", name))
	}
	// A completed record replaces the pending one.
	s.save("a", httpfence.Change{IdempotencyKey: "pending", Record: Completed(2, 7)})
	require.Equal(s.t, Completed(2, 7), s.load("a", "pending").Record)
}

func testDelete(s *fixture) {
	s.save("a", httpfence.Change{Highest: 2, IdempotencyKey: "one", Record: Completed(2, 1)})
	s.save("a", httpfence.Change{IdempotencyKey: "two", Record: Completed(2, 2)})
	s.save("a", httpfence.Change{IdempotencyKey: "one"})
	require.Equal(s.t, httpfence.ResourceState{Highest: 2}, s.load("a", "one"))
	require.Equal(s.t, Completed(2, 2), s.load("a", "two").Record)
	s.save("a", httpfence.Change{Highest: 5, IdempotencyKey: "two"})
	require.Equal(s.t, httpfence.ResourceState{Highest: 5}, s.load("a", "two"))
	s.save("a", httpfence.Change{IdempotencyKey: "one", Record: Pending(5, 3)})
	require.Equal(s.t, Pending(5, 3), s.load("a", "one").Record)
}

func testNames(s *fixture) {
	long := strings.Repeat("r", token.MaxResourceBytes)
	type pair struct {
		resource string
		key      token.IdempotencyKey
	}
	pairs := []pair{
		{"a", "b/c"}, {"a/b", "c"}, {"a/b/c", "x"}, {"a", "bc"}, {"ab", "c"}, {"a", "b"}, {"A", "b"}, {"é", "%"}, {"%", "é"},
		{"\x01", "\x02"}, {"\x01\x02", "\x01"}, {long, "x"}, {long[1:], "rx"},
		{"a", token.IdempotencyKey(strings.Repeat("o", token.MaxIdempotencyKeyBytes))}, {" ", "\n"}, {"\n", " "},
	}
	for i, p := range pairs {
		highest := token.Token(1 + len(p.resource))
		s.save(p.resource, httpfence.Change{Highest: highest, IdempotencyKey: p.key, Record: Pending(1, byte(i))})
	}
	for i, p := range pairs {
		want := httpfence.ResourceState{Highest: token.Token(1 + len(p.resource)), Record: Pending(1, byte(i))}
		require.Equal(s.t, want, s.load(p.resource, p.key), "%q", p)
	}
}

func testEviction(s *fixture) {
	id := func(i int) token.IdempotencyKey { return token.IdempotencyKey(fmt.Sprint("op-", i)) }
	s.save("other", httpfence.Change{IdempotencyKey: "old", Record: Completed(1, 1)})
	for i := range 3 * MaxIdempotencyKeys {
		s.save("a", httpfence.Change{IdempotencyKey: id(i), Record: Pending(1, byte(i))})
		// Completing a record must not change the eviction order.
		s.save("a", httpfence.Change{IdempotencyKey: id(max(0, i-2)), Record: Completed(1, byte(max(0, i-2)))})
		for j := range i + 1 {
			retained := j > i-MaxIdempotencyKeys
			require.Equal(s.t, retained, s.load("a", id(j)).Record != nil, "operation %d after %d", j, i)
		}
	}
	require.Equal(s.t, Completed(1, 1), s.load("other", "old").Record, "eviction is per resource")
	// A key that is saved again after its eviction becomes the newest.
	s.save("a", httpfence.Change{IdempotencyKey: id(0), Record: Pending(9, 0)})
	require.Equal(s.t, Pending(9, 0), s.load("a", id(0)).Record)
	require.Nil(s.t, s.load("a", id(2*MaxIdempotencyKeys)).Record)
}

func testRecordsAreCopied(s *fixture) {
	record := Completed(1, 1)
	s.save("a", httpfence.Change{IdempotencyKey: "op", Record: record})
	mutate := func(r *httpfence.Record) {
		r.Token, r.Fingerprint[0], r.Response.Status = 9, 9, 500
		r.Response.Body[0], r.Response.Header["Link"][0] = 'X', "X"
		r.Response.Trailer.Set("X", "X")
	}
	mutate(record)
	loaded := s.load("a", "op").Record
	require.Equal(s.t, Completed(1, 1), loaded)
	mutate(loaded)
	require.Equal(s.t, Completed(1, 1), s.load("a", "op").Record)
}

func testConcurrentResources(s *fixture) {
	var writers sync.WaitGroup
	for i := range 16 {
		resource := fmt.Sprint("resource-", i)
		writers.Go(func() {
			for n := range 20 {
				t := token.Token(1 + n)
				change := httpfence.Change{Highest: t, IdempotencyKey: token.IdempotencyKey(fmt.Sprint(n)), Record: Pending(t, byte(i))}
				if err := s.store.Save(context.Background(), resource, change); err != nil {
					s.t.Errorf("%s: %v", resource, err)
				}
				// Guard.Highest may load any resource at any time.
				if _, err := s.store.Load(context.Background(), fmt.Sprint("resource-", (i+1)%16), ""); err != nil {
					s.t.Errorf("%s: %v", resource, err)
				}
			}
		})
	}
	writers.Wait()
	for i := range 16 {
		require.Equal(s.t, httpfence.ResourceState{Highest: 20, Record: Pending(20, byte(i))}, s.load(fmt.Sprint("resource-", i), "19"))
	}
}

var seedFlag = flag.Uint64("storetest.seed", 0, "random seed; 0 picks a new one")

const steps = 600

// resourceModel is the reference implementation for one resource.
type resourceModel struct {
	highest token.Token
	keys    []token.IdempotencyKey
	records []*httpfence.Record
}

func (n *resourceModel) find(key token.IdempotencyKey) int {
	return slices.Index(n.keys, key)
}

func (n *resourceModel) remove(i int) {
	n.keys = append(n.keys[:i:i], n.keys[i+1:]...)
	n.records = append(n.records[:i:i], n.records[i+1:]...)
}

func (n *resourceModel) save(change httpfence.Change) {
	n.highest = max(n.highest, change.Highest)
	at := n.find(change.IdempotencyKey)
	switch {
	case change.IdempotencyKey == "":
	case change.Record == nil && at >= 0:
		n.remove(at)
	case change.Record == nil:
	case at >= 0:
		n.records[at] = change.Record
	default:
		n.keys = append(n.keys, change.IdempotencyKey)
		n.records = append(n.records, change.Record)
		if len(n.keys) > MaxIdempotencyKeys {
			n.remove(0)
		}
	}
}

func (n *resourceModel) load(key token.IdempotencyKey) httpfence.ResourceState {
	state := httpfence.ResourceState{Highest: n.highest}
	if at := n.find(key); at >= 0 {
		state.Record = n.records[at]
	}
	return state
}

// testRandomChanges compares the store with the model after every change. It
// deletes only the newest record, as OutcomeNotApplied does, because a store may
// keep counting other deleted records toward its limit.
func testRandomChanges(s *fixture) {
	seed := *seedFlag
	if seed == 0 {
		seed = uint64(time.Now().UnixNano())
	}
	s.t.Logf("replay with: go test -run '^%s$' -storetest.seed=%d", s.t.Name(), seed)
	rng := rand.New(rand.NewPCG(seed, 1))
	resources := []string{"a", "b", "a/b"}
	models := map[string]*resourceModel{}
	for _, resource := range resources {
		models[resource] = &resourceModel{}
	}
	counts := map[string]int{}
	for step := range steps {
		resource := resources[rng.IntN(len(resources))]
		model := models[resource]
		change := httpfence.Change{Highest: token.Token(rng.IntN(6))}
		key := token.IdempotencyKey(fmt.Sprint(rng.IntN(2 * MaxIdempotencyKeys)))
		t := token.Token(1 + rng.IntN(5))
		switch rng.IntN(5) {
		case 0:
			counts["fence only"]++
		case 1:
			change.IdempotencyKey = key
			change.Record = Pending(t, byte(step))
			counts["pending"]++
		case 2:
			change.IdempotencyKey = key
			change.Record = Completed(t, byte(step))
			counts["completed"]++
		case 3:
			change.IdempotencyKey = key
			change.Record = Omitted(t, byte(step))
			counts["omitted"]++
		case 4:
			change.IdempotencyKey = key
			if n := len(model.keys); n > 0 {
				change.IdempotencyKey = model.keys[n-1]
				counts["deleted"]++
			}
		}
		if change.Record != nil && model.find(key) < 0 && len(model.keys) == MaxIdempotencyKeys {
			counts["evicted"]++
		}
		s.save(resource, change)
		model.save(change)
		for _, r := range resources {
			for o := range 2 * MaxIdempotencyKeys {
				id := token.IdempotencyKey(fmt.Sprint(o))
				require.Equal(s.t, models[r].load(id), s.load(r, id), "step %d: %s at %q", step, id, r)
			}
		}
	}
	for _, kind := range []string{"fence only", "pending", "completed", "omitted", "deleted", "evicted"} {
		require.Positive(s.t, counts[kind], kind)
	}
}
