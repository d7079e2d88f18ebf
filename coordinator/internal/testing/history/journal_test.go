package history_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/token"
)

// lines stores each write separately, so that tests can truncate the journal.
type lines struct {
	all    []string
	broken error
}

// Write implements io.Writer.
func (l *lines) Write(p []byte) (int, error) {
	if l.broken != nil {
		return 0, l.broken
	}
	l.all = append(l.all, string(p))
	return len(p), nil
}

// upTo returns the records in the first n lines.
func (l *lines) upTo(t *testing.T, n int) []history.Record {
	t.Helper()
	records, err := history.ReadJournal(strings.NewReader(strings.Join(l.all[:n], "")))
	require.NoError(t, err)
	return records
}

func (l *lines) now(t *testing.T) []history.Record { return l.upTo(t, len(l.all)) }

func TestJournal_EveryPrefixIsValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := locktest.New(t, 1).Node(1).Coordinator()
		var written lines
		recorder := history.NewJournal(&written, "node 1, ")
		client := recorder.Client(node)
		ctx := timeoutContext(t, time.Minute)

		set, err := client.AcquireAll(ctx, []string{"l", "k", "l"})
		require.NoError(t, err)
		begun, granted := written.upTo(t, 1), written.upTo(t, 2)
		require.Len(t, begun, 1)
		require.Equal(t, history.Acquire, begun[0].Kind)
		require.Equal(t, history.Unknown, begun[0].Outcome)
		require.Equal(t, history.Never, begun[0].Return)
		require.Equal(t, []string{"k", "l"}, begun[0].Keys)
		require.Equal(t, "node 1, client 1", begun[0].Client)
		require.Len(t, written.all, 2, "a grant and its ends must share a line")
		require.Len(t, granted, 3)
		require.Equal(t, history.OK, granted[0].Outcome)
		require.GreaterOrEqual(t, granted[0].Call, begun[0].Call)
		for i, key := range []string{"k", "l"} {
			end := granted[1+i]
			require.Equal(t, history.End, end.Kind)
			require.Equal(t, []string{key}, end.Keys)
			require.Equal(t, []token.Token{set.Token(key)}, end.Tokens)
			require.Equal(t, history.Never, end.Return)
		}

		time.Sleep(time.Millisecond)
		require.True(t, set.Held())
		afterHeld := written.now(t)
		require.Len(t, afterHeld, 3)
		require.Greater(t, afterHeld[2].Call, granted[2].Call)

		value := "x"
		require.NoError(t, client.Write("r", set.Token("k"), value, func() error {
			records := written.now(t)
			require.Equal(t, history.Unknown, records[3].Outcome, "a write must be journaled before it starts")
			require.Equal(t, value, records[3].Value)
			return nil
		}))
		require.Equal(t, history.OK, written.now(t)[3].Outcome)
		n := len(written.all)
		_, err = client.Read("r", func() (string, error) {
			require.Len(t, written.all, n, "a read must be journaled only after it returns")
			return value, nil
		})
		require.NoError(t, err)
		require.Equal(t, value, written.now(t)[4].Value)

		_, err = client.TryAcquire(ctx, "k")
		require.ErrorIs(t, err, coordinator.ErrLocked)
		ended, cancel := context.WithCancel(ctx)
		cancel()
		_, err = client.Acquire(ended, "k")
		require.ErrorIs(t, err, context.Canceled)
		require.NoError(t, set.Release(ctx))
		n = len(written.all)
		require.False(t, set.Held())
		require.NoError(t, set.Release(ctx))
		require.Len(t, written.all, n)
		records := written.now(t)
		require.Len(t, records, 7)
		require.Equal(t, history.Locked, records[5].Outcome)
		require.Equal(t, history.Failed, records[6].Outcome)
		require.Equal(t, history.OK, records[1].Outcome)
		require.Equal(t, history.OK, records[2].Outcome)

		require.NoError(t, recorder.Err())
		require.Empty(t, recorder.Records())
		for n := range len(written.all) + 1 {
			require.NoError(t, history.Check(written.upTo(t, n), time.Minute), "first %d lines", n)
		}
	})
}

func TestLease_RemainingSurvivesCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var written lines
		client := history.NewJournal(&written, "").Client(locktest.New(t, 1).Node(1).Coordinator())
		ctx := timeoutContext(t, time.Minute)
		lease, err := client.Acquire(ctx, "k")
		require.NoError(t, err)
		// regrant checks a crash after n lines, followed by a grant to another process.
		regrant := func(n int, delay time.Duration) error {
			at := history.Now() + history.Instant(delay)
			return history.Check(append(written.upTo(t, n), granted(at, at, "next", lease.Token("k")+1, "k")), time.Minute)
		}
		remaining := lease.Remaining()
		require.True(t, lease.Held())
		n := len(written.all)
		require.ErrorIs(t, regrant(n, remaining/2), history.ErrViolation)
		require.NoError(t, regrant(n, remaining))

		require.NoError(t, lease.Release(ctx))
		require.NoError(t, regrant(len(written.all)-1, 0), "crash during Release")
	})
}

func TestJournal_RecordsLockFeatures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var written lines
		client := history.NewJournal(&written, "").Client(locktest.New(t, 1).Node(1).Coordinator())
		ctx := timeoutContext(t, time.Minute)
		set, err := client.AcquireAll(ctx, []string{"l", "k"},
			coordinator.WithSharedKeys("l"), coordinator.WithMinHold(time.Second), coordinator.WithLockDelay(30*time.Second))
		require.NoError(t, err)
		require.Equal(t, shared, set.Access("l"))
		r := written.now(t)[0]
		require.Equal(t, []coordinator.Access{exclusive, shared}, r.Access)
		require.Equal(t, []time.Duration{coordinator.DefaultTTL, time.Second, 30 * time.Second}, []time.Duration{r.TTL, r.MinHold, r.LockDelay})
		require.True(t, written.now(t)[1].Unclean, "crash before Release")
		require.NoError(t, set.Release(ctx))
		require.False(t, written.upTo(t, len(written.all)-1)[1].Unclean, "crash during Release")
		require.False(t, written.now(t)[1].Unclean)

		written.all = nil
		lease, err := client.Acquire(ctx, "s", coordinator.WithPermits(2, 3))
		require.NoError(t, err)
		require.Equal(t, permits(2, 3), lease.Access("s"))
		require.NoError(t, client.Revoke(ctx, "s", lease.Token("s"), "test"))
		<-lease.Done()
		require.ErrorIs(t, lease.Release(ctx), coordinator.ErrRevoked)
		records := written.now(t)
		require.True(t, records[1].Unclean)
		require.NoError(t, history.Check(records, time.Minute))
		require.ErrorContains(t, history.Check(records[:2], time.Minute), "without a Revoke")

		_, err = client.FencedRead("r", 1, func() (string, error) { return "", token.ErrStale })
		require.ErrorIs(t, err, token.ErrStale)
		require.ErrorContains(t, history.Check(written.now(t), time.Minute), `read "r" 1 "": stale`)
	})
}

func TestJournal_StopsAfterWriteError(t *testing.T) {
	full := errors.New("full")
	written := lines{broken: full}
	recorder := history.NewJournal(&written, "")
	recorder.Add(read(1, 2, "x"))
	require.ErrorIs(t, recorder.Err(), full)
	written.broken = nil
	recorder.Add(read(3, 4, "x"))
	require.Empty(t, written.all)
	require.NoError(t, history.NewRecorder().Err())
}

func TestReadJournal(t *testing.T) {
	var journal bytes.Buffer
	recorder := history.NewJournal(&journal, "")
	recorder.Add(read(1, 2, "x"))
	recorder.Add(read(3, 4, "y"))
	whole := journal.String()
	records, err := history.ReadJournal(strings.NewReader(whole))
	require.NoError(t, err)
	require.Equal(t, []history.Record{read(1, 2, "x"), read(3, 4, "y")}, records)

	records, err = history.ReadJournal(strings.NewReader(whole[:len(whole)-1]))
	require.NoError(t, err)
	require.Equal(t, []history.Record{read(1, 2, "x")}, records)

	_, err = history.ReadJournal(strings.NewReader("nonsense\n"))
	require.ErrorIs(t, err, history.ErrInvalid)
	torn := errors.New("torn")
	_, err = history.ReadJournal(iotest.ErrReader(torn))
	require.ErrorIs(t, err, torn)
}
