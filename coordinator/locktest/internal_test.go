package locktest

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/member"
)

func TestCluster_Dumps(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
		defer cancel()
		group := c.Group("key")
		lease, err := c.Node(1).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
		require.NoError(t, c.WaitEqualDumps(ctx))
		dumps := c.Dumps(group)
		require.True(t, lease.Held())
		require.Len(t, dumps, 3)
		for i, d := range dumps {
			require.Equal(t, i+1, d.Node)
			require.Contains(t, d.Text, "key")
		}
		c.Node(2).Kill()
		require.Len(t, c.Dumps(group), 2)

		// Lagging replica.
		c.Node(2).Restart()
		require.NoError(t, c.WaitAvailable(ctx))
		c.Isolate(3)
		lease, err = c.Node(1).Coordinator().Acquire(ctx, c.KeyIn(group, "other"))
		require.NoError(t, err)
		require.True(t, lease.Held())
		short, cancel := context.WithTimeout(ctx, member.DefaultElectionTimeout)
		defer cancel()
		require.ErrorIs(t, c.WaitEqualDumps(short), context.DeadlineExceeded)
		c.Heal()
		require.NoError(t, c.WaitEqualDumps(ctx))
	})
}

func TestCompareDumps(t *testing.T) {
	same := []Dump{{1, 5, "a\nb"}, {2, 5, "a\nb"}, {3, 4, "a"}}
	require.NoError(t, compareDumps(1, same))
	require.False(t, sameIndex(same))
	require.True(t, sameIndex(same[:2]))

	err := compareDumps(7, []Dump{{1, 5, "a\nb"}, {3, 5, "a\nc"}})
	require.ErrorContains(t, err, "group 7 at index 5 differs between node 1 and node 3")
	require.ErrorContains(t, err, "line 2\n- b\n+ c")
	require.ErrorContains(t, compareDumps(7, []Dump{{1, 5, "a"}, {3, 5, "a\nc"}}), "line 2\n- \n+ c")
}

func TestLeakDetector(t *testing.T) {
	mine, others := newLeakDetector(), newLeakDetector()
	require.Empty(t, mine.stacks())
	end := make(chan struct{})
	started := make(chan struct{})
	mine.track(func() {
		go func() {
			go func() { // inherits the label
				close(started)
				<-end
			}()
		}()
	})
	<-started
	require.Contains(t, mine.wait(time.Millisecond), "TestLeakDetector")
	require.Empty(t, others.stacks())
	close(end)
	require.Empty(t, mine.wait(time.Minute))
}

func TestLogTail_KeepsNewestRecords(t *testing.T) {
	l := &logTail{}
	l.logger().Info("first")
	l.logger().Info(strings.Repeat("x", maxLogBytes))
	l.logger().Debug("verbose")
	l.logger().Info("last")
	require.Len(t, l.String(), maxLogBytes)
	require.NotContains(t, l.String(), "first")
	require.NotContains(t, l.String(), "verbose")
	require.True(t, strings.HasSuffix(l.String(), "msg=last\n"))
}
