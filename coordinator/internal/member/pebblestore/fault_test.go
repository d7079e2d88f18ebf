package pebblestore

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/nosync"
	"github.com/palisade-go/palisade/internal/pebbletest"
	"github.com/palisade-go/palisade/statemachine"
)

// faultMemTable is a memtable size that causes a few memtable rotations in each
// workload.
const faultMemTable = 4 * smallMemTable

var faultCases = map[string]struct {
	prepare func(t *testing.T, dir string)
	// run is the call under test. If nil, faults are injected into Open instead.
	run    func(t *testing.T, state *ReplicaState) error
	verify func(t *testing.T, s *Store, succeeded bool)
}{
	"first open": {
		verify: func(t *testing.T, s *Store, _ bool) { require.Equal(t, [][]byte{{kindFormat}}, rawKeys(t, s)) },
	},
	"open with cleanup": {
		prepare: func(t *testing.T, dir string) { prepareOrphans(t, dir, nosync.PebbleFS, pebbletest.Rand(t)) },
		verify:  func(t *testing.T, s *Store, _ bool) { requireCleanedUp(t, s, "after the fault") },
	},
	"commit and flush": {
		prepare: prepareOld,
		run: func(_ *testing.T, state *ReplicaState) error {
			for n := 1; n <= 30; n++ {
				records := []statemachine.Record{set("n", fmt.Sprint(n)), set(fmt.Sprint("n-", n), strings.Repeat("x", faultMemTable/8))}
				if err := state.Commit(records); err != nil {
					return err
				}
			}
			return state.store.Flush()
		},
		verify: func(t *testing.T, s *Store, succeeded bool) {
			got := contents(t, replicaState(t, s, 1, 1))
			n, _ := strconv.Atoi(got["n"])
			delete(got, "n")
			require.Len(t, got, 50+n)
			if succeeded {
				require.Equal(t, 30, n)
			}
		},
	},
	"restore": {
		prepare: prepareOld,
		run: func(t *testing.T, state *ReplicaState) error {
			return state.Restore(bytes.NewReader(newImage(t)), nil)
		},
		verify: func(t *testing.T, s *Store, succeeded bool) {
			got := contents(t, replicaState(t, s, 1, 1))
			if succeeded || got["age"] != "old" {
				require.Equal(t, "new", got["age"])
				require.Len(t, got, 151)
			} else {
				require.Len(t, got, 50)
			}
		},
	},
	"remove": {
		prepare: prepareOld,
		run:     func(_ *testing.T, state *ReplicaState) error { return state.Remove() },
		verify: func(t *testing.T, s *Store, succeeded bool) {
			if state, err := s.ReplicaState(1, 1); succeeded || err != nil {
				require.ErrorIs(t, err, ErrRemoved)
			} else {
				require.Len(t, contents(t, state), 50)
			}
		},
	},
}

// prepareOld creates a store in which group 1 has 50 records.
func prepareOld(t *testing.T, dir string) {
	s, err := open(dir, Options{FS: nosync.PebbleFS}, faultMemTable)
	require.NoError(t, err)
	state := replicaState(t, s, 1, 1)
	commit(t, state, set("age", "old"))
	for n := range 49 {
		commit(t, state, set(fmt.Sprintf("old-%d", n), strings.Repeat("o", 1000)))
	}
	commit(t, replicaState(t, s, 2, 1), set("other", "1"))
	require.NoError(t, s.Close())
}

// newImage returns an image of 151 records that spans several Restore batches.
func newImage(t *testing.T) []byte {
	var out bytes.Buffer
	w, err := newImageWriter(&out)
	require.NoError(t, err)
	require.NoError(t, w.record([]byte("age"), []byte("new")))
	for n := range 150 {
		require.NoError(t, w.record([]byte(fmt.Sprintf("new-%03d", n)), bytes.Repeat([]byte{byte(n)}, 4000)))
	}
	require.NoError(t, w.trailer())
	return out.Bytes()
}

func TestStore_FaultSweep(t *testing.T) {
	for name, c := range faultCases {
		t.Run(name, pebbletest.Sweep{
			Stride:  pebbletest.Stride(13),
			MinOps:  20,
			Prepare: c.prepare,
			Workload: func(t *testing.T, trial *pebbletest.Trial) error {
				if c.run == nil {
					trial.Arm()
				}
				s, err := open(trial.Dir, Options{FS: trial.FS}, faultMemTable)
				if err != nil {
					return err
				}
				if c.run == nil {
					return s.Close()
				}
				defer s.Close()
				state := replicaState(t, s, 1, 1)
				trial.Arm()
				if err := c.run(t, state); err != nil {
					return err
				}
				trial.Progress(1, 1)
				return nil
			},
			Check: func(t *testing.T, dir string, durable, _ int) {
				for range 2 { // the second Open checks the first one's cleanup
					s, err := open(dir, Options{FS: nosync.PebbleFS}, faultMemTable)
					require.NoError(t, err)
					requireNoOrphans(t, s, "after the fault")
					c.verify(t, s, durable == 1)
					require.NoError(t, s.Close())
				}
			},
		}.Run)
	}
}
