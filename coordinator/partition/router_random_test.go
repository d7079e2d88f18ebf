package partition_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// counters is the memory of one partition.
type counters struct {
	mu     sync.Mutex
	values map[string]int
}

// A counterStore is a fenced store. It checks that each write is based on the one before.
type counterStore struct {
	t  *testing.T
	mu sync.Mutex

	fences  map[string]token.Token
	values  map[string]int
	applied map[int]int // writes, by the ID of their call
}

func (s *counterStore) load(_ context.Context, lease *coordinator.Lease) (*state, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.raise(lease); err != nil {
		return nil, err
	}
	return &state{counters: &counters{values: maps.Clone(s.values)}}, nil
}

func (s *counterStore) raise(lease *coordinator.Lease) error {
	write := token.Write{Resource: lease.Key(), Token: lease.Token()}
	if err := write.CheckFence(s.fences[lease.Key()]); err != nil {
		return err
	}
	s.fences[lease.Key()] = lease.Token()
	return nil
}

func (s *counterStore) put(lease *coordinator.Lease, id int, key string, value int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.raise(lease); err != nil {
		return err
	}
	assert.Equal(s.t, s.values[key]+1, value, "an update of %s was lost", key)
	s.values[key] = value
	s.applied[id]++
	return nil
}

var errWrite = errors.New("injected failure of a write")

// increment returns a function that increments key, with a random fault. Like a paused process, it
// ignores its context.
func (s *counterStore) increment(random *rand.Rand, id int, key string) localFunc {
	delay := time.Duration(random.Int64N(int64(50 * time.Millisecond)))
	var errBefore, errAfter error
	switch n := random.IntN(500); {
	case n == 0:
		delay = 2 * coordinator.DefaultTTL
	case n < 5:
		errBefore = errWrite
	case n < 10:
		errAfter = errWrite
	case n < 30:
		errBefore = partition.Unchanged(errWrite)
	}
	return func(_ context.Context, st *state) error {
		st.counters.mu.Lock()
		next := st.counters.values[key] + 1
		st.counters.mu.Unlock()
		time.Sleep(delay)
		if errBefore != nil {
			return errBefore
		}
		if err := errors.Join(s.put(st.lease, id, key, next), errAfter); err != nil {
			return err
		}
		st.counters.mu.Lock()
		defer st.counters.mu.Unlock()
		st.counters.values[key] = next
		return nil
	}
}

func TestRouter_RandomEvents(t *testing.T) {
	const (
		keys         = 12
		callInterval = 40 * time.Millisecond
		maxProcesses = 5
	)
	run(t, 1, 4, func(f *fixture) {
		random := harness.Rand(f)
		store := &counterStore{t: f.T, fences: map[string]token.Token{}, values: map[string]int{}, applied: map[int]int{}}
		f.load = store.load
		f.join(3)

		var results []<-chan error // by ID
		traffic := func() {
			for range random.IntN(500) {
				router := f.processes[random.IntN(len(f.processes))].router
				key := fmt.Sprint(random.IntN(keys))
				local := store.increment(random, len(results), key)
				timeout := time.Duration(random.Int64N(int64(afterExpiry)))
				results = append(results, harness.Go(func() error {
					ctx, cancel := context.WithTimeout(f.Context(), timeout)
					defer cancel()
					return f.do(ctx, router, key, local)
				}))
				time.Sleep(callInterval)
			}
		}
		events := []string{"join", "stop", "kill", "pause", "cut off", "outage"}
		for round := range testutil.ByTier(12, 24, 600) {
			if round%len(events) == 0 {
				random.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
			}
			event := events[round%len(events)]
			i := random.IntN(len(f.processes))
			p := f.processes[i]
			f.Log(event, p.ID())
			switch event {
			case "join":
				f.join(min(1, maxProcesses-len(f.processes)))
			case "stop":
				f.join(max(0, 2-len(f.processes)))
				f.remove(i)
				p.cancel()
			case "kill":
				f.processes[i] = f.crash(p)
			case "pause":
				p.Clock().Advance(coordinator.DefaultTTL)
			case "cut off":
				f.cluster.Isolate(p.ID())
			case "outage":
				f.cluster.Isolate(1)
			}
			traffic()
			f.cluster.Heal()
			traffic()
		}

		time.Sleep(4 * coordinator.DefaultTTL)
		store.mu.Lock()
		applied := maps.Clone(store.applied)
		values := maps.Clone(store.values)
		store.mu.Unlock()
		succeeded := 0
		for id, result := range results {
			err := harness.Receive(f, result)
			require.LessOrEqual(f, applied[id], 1, "call %d was applied twice", id)
			if err == nil {
				succeeded++
				require.Equal(f, 1, applied[id], "call %d was lost", id)
			}
			if errors.Is(err, partition.ErrNoOwner) || errors.Is(err, partition.ErrNotOwner) {
				require.Zero(f, applied[id], "call %d has run: %v", id, err)
			}
		}
		require.Positive(f, succeeded)
		require.Contains(f, f.logs.String(), errWrite.Error())
		for i := range keys {
			key := fmt.Sprint(i)
			require.Equal(f, values[key], f.stateOf(f.processes[0].router, key).counters.values[key])
		}
		f.Logf("%d of %d calls succeeded", succeeded, len(results))
	})
}
