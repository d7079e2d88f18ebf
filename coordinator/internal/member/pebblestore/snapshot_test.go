package pebblestore

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

type writerFunc func([]byte) (int, error)

func (f writerFunc) Write(p []byte) (int, error) { return f(p) }

// restored restores an image into a scratch replica and returns its records.
func restored(t *testing.T, s *Store, data []byte) map[string]string {
	t.Helper()
	state := replicaState(t, s, 77, 77)
	require.NoError(t, state.Restore(bytes.NewReader(data), nil))
	return contents(t, state)
}

func TestSnapshot(t *testing.T) {
	t.Run("ignores later commits", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		state := replicaState(t, s, 1, 1)
		// Exceed the image buffer, so that commits interleave with writes.
		want := map[string]string{}
		for n := range 2000 {
			key, value := fmt.Sprintf("key-%04d", n), fmt.Sprintf("%0200d", n)
			commit(t, state, set(key, value))
			want[key] = value
		}
		sn := state.Snapshot()
		defer sn.Close()
		commit(t, state, set("key-0000", "changed before the first byte"))

		var out bytes.Buffer
		writes := 0
		require.NoError(t, sn.WriteTo(writerFunc(func(p []byte) (int, error) {
			// This would deadlock if Commit waited for the snapshot.
			commit(t, state, set(fmt.Sprintf("key-%04d", writes), "changed"), del(fmt.Sprintf("key-%04d", 1999-writes)), set("new", "new"))
			if writes == 1 {
				require.NoError(t, s.Flush())
			}
			writes++
			return out.Write(p)
		}), nil))
		require.Greater(t, writes, 3)
		require.Equal(t, want, restored(t, s, out.Bytes()))
		require.Equal(t, "changed", contents(t, state)["key-0000"])
	})
	t.Run("concurrent writer", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		state := replicaState(t, s, 1, 1)
		commit(t, state, set("x", "0"), set("y", "0"))
		stop, stopped := make(chan struct{}), make(chan struct{})
		go func() {
			defer close(stopped)
			for n := 1; ; n++ {
				select {
				case <-stop:
					return
				default:
				}
				value := []byte(fmt.Sprint(n))
				records := []statemachine.Record{{Key: []byte("x"), Value: value}, {Key: []byte("y"), Value: value}}
				if err := state.Commit(records); err != nil {
					panic(err)
				}
			}
		}()
		for range testutil.ByTier(20, 50, 200) {
			got := restored(t, s, image(t, state))
			require.Equal(t, got["x"], got["y"], "snapshot contains a partial commit")
		}
		close(stop)
		<-stopped
	})
	t.Run("survives Restore and Remove", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		state, other := replicaState(t, s, 1, 1), replicaState(t, s, 1, 2)
		commit(t, state, set("a", "1"))
		commit(t, other, set("b", "2"))
		first := state.Snapshot()
		defer first.Close()
		require.NoError(t, state.Restore(bytes.NewReader(image(t, other)), nil))
		second := state.Snapshot()
		defer second.Close()
		require.NoError(t, state.Remove())
		require.NoError(t, s.Flush())
		for sn, want := range map[*Snapshot]map[string]string{first: {"a": "1"}, second: {"b": "2"}} {
			for range 2 { // WriteTo is repeatable
				var out bytes.Buffer
				require.NoError(t, sn.WriteTo(&out, nil))
				require.Equal(t, want, restored(t, s, out.Bytes()))
			}
		}
		removed := state.Snapshot()
		defer removed.Close()
		require.ErrorIs(t, removed.WriteTo(nil, nil), ErrRemoved)
	})
	t.Run("stop channel", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		state := replicaState(t, s, 1, 1)
		for n := range 3000 {
			commit(t, state, set(fmt.Sprintf("key-%04d", n), fmt.Sprintf("%0100d", n)))
		}
		sn := state.Snapshot()
		defer sn.Close()
		stop := make(chan struct{})
		writes := 0
		err := sn.WriteTo(writerFunc(func(p []byte) (int, error) {
			if writes == 0 {
				close(stop)
			}
			writes++
			return len(p), nil
		}), stop)
		require.ErrorIs(t, err, ErrStopped)
		require.Equal(t, 1, writes)
		require.ErrorIs(t, sn.WriteTo(nil, stop), ErrStopped)
	})
	t.Run("writer error", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		state := replicaState(t, s, 1, 1)
		for n := range 2000 {
			commit(t, state, set(fmt.Sprintf("key-%04d", n), fmt.Sprintf("%0100d", n)))
		}
		sn := state.Snapshot()
		defer sn.Close()
		errInjected := errors.New("connection reset")
		for fail := range 4 {
			writes := 0
			err := sn.WriteTo(writerFunc(func(p []byte) (int, error) {
				if writes == fail {
					return 0, errInjected
				}
				writes++
				return len(p), nil
			}), nil)
			require.ErrorIs(t, err, errInjected)
		}
	})
	t.Run("close", func(t *testing.T) {
		s := openStore(t, vfs.NewMem())
		state := replicaState(t, s, 1, 1)
		commit(t, state, set("a", "1"))
		sn := state.Snapshot()
		sn.Close()
		sn.Close()
		require.ErrorIs(t, sn.WriteTo(nil, nil), ErrClosed)
		require.Empty(t, s.mu.snapshots)
	})
	t.Run("store closed during WriteTo", func(t *testing.T) {
		s, err := Open(testDir, Options{FS: vfs.NewMem()})
		require.NoError(t, err)
		state := replicaState(t, s, 1, 1)
		for n := range 2000 {
			commit(t, state, set(fmt.Sprintf("key-%04d", n), fmt.Sprintf("%0100d", n)))
		}
		sn := state.Snapshot()
		closed := make(chan error, 1)
		err = sn.WriteTo(writerFunc(func(p []byte) (int, error) {
			go func() { closed <- s.Close() }()
			<-s.guard.closing
			return len(p), nil
		}), nil)
		require.ErrorIs(t, err, ErrClosed)
		require.NoError(t, <-closed)
		sn.Close()
	})
}
