package raftnode

import (
	"fmt"
	"log/slog"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

const syncTime = 2 * time.Millisecond

// slowDisks is a cluster that writes in the background. Node 1 leads all groups.
type slowDisks struct {
	*cluster
	hung [4]atomic.Bool // by node ID
}

func startSlowDisks(t *testing.T, nodes int, options ...option) *slowDisks {
	c := &slowDisks{}
	c.cluster = start(t, nodes, append(options, withConfig(func(cfg *Config) {
		cfg.OnLogWrite = func(entryBytes int, _ bool) {
			for busy := entryBytes > 0; busy; busy = c.hung[cfg.Node].Load() && t.Context().Err() == nil {
				time.Sleep(syncTime)
			}
		}
	}))...)
	c.leadAll(c.peers[1])
	c.peers[1].open(1)
	time.Sleep(election)
	return c
}

// proposeAsync makes node 1 propose an entry, and waits for a few syncs.
func (c *slowDisks) proposeAsync() {
	p := c.peers[1]
	p.node.Propose(1, p.encode(1), testTimeout, func(error) {})
	time.Sleep(5 * syncTime)
}

func (c *slowDisks) applied() (indexes []uint64) {
	for _, p := range c.running() {
		indexes = append(indexes, p.node.groups.get(1).applied())
	}
	return indexes
}

func TestLogWriter_CommitTakesTwoSyncs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const (
			groups    = 4
			proposals = 100
			oneWay    = syncTime / 20
		)
		c := startSlowDisks(t, 3, withGroups(groups))
		c.delay(oneWay)
		latencies := make(chan time.Duration, proposals)
		for i := range proposals {
			p := c.running()[i%3]
			group := statemachine.GroupID(1 + i%groups)
			start := time.Now()
			p.node.Propose(group, p.encode(group), testTimeout, func(error) { latencies <- time.Since(start) })
			time.Sleep(syncTime / 7)
		}
		for range proposals {
			latency := <-latencies
			require.GreaterOrEqual(t, latency, syncTime)
			require.LessOrEqual(t, latency, 2*syncTime+4*oneWay)
		}
	})
}

func TestLogWriter_NothingPrecedesSync(t *testing.T) {
	for _, tt := range []struct {
		hung    []int
		applies []uint64 // the number of entries, by node
	}{
		{[]int{1}, []uint64{0}},
		{[]int{1, 3}, []uint64{0, 0, 0}},
		{[]int{2, 3}, []uint64{0, 0, 0}},
		{[]int{3}, []uint64{1, 1, 0}},
	} {
		simulate(t, fmt.Sprint(tt.hung), func(t *testing.T) {
			c := startSlowDisks(t, len(tt.applies))
			before := c.applied()[0]
			for _, node := range tt.hung {
				c.hung[node].Store(true)
			}
			c.proposeAsync()
			for i, index := range c.applied() {
				require.Equal(t, before+tt.applies[i], index, "node %d", i+1)
			}
			for _, node := range tt.hung {
				c.hung[node].Store(false)
			}
			time.Sleep(2 * syncTime)
			for i, index := range c.applied() {
				require.Equal(t, before+1, index, "node %d", i+1)
			}
		})
	}
}

func TestLogWriter_UnauditedDragonboatWritesDirectly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testutil.Buffer
		c := startSlowDisks(t, 1, withConfig(func(cfg *Config) {
			cfg.dragonboat = "v4.0.1"
			cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		}))
		require.Regexp(t, "WARN.*not been audited.*v4.0.1", log.String())
		before := c.applied()[0]
		c.hung[1].Store(true)
		c.proposeAsync()
		c.proposeAsync()
		require.Equal(t, before+1, c.peers[1].node.replica(1).tail.last.Load(), "the step worker did not wait for the first sync")
		c.hung[1].Store(false)
		time.Sleep(5 * syncTime)
		require.Equal(t, before+2, c.applied()[0])
	})
}

func TestLogWriter_VoteWaitsForEarlierWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var voted atomic.Bool
		c := startSlowDisks(t, 3, withTap(func(m raftpb.Message, _ func()) bool {
			if m.Type == raftpb.RequestVoteResp && m.From == 3 {
				voted.Store(true)
			}
			return false
		}))
		voted.Store(false)
		c.hung[3].Store(true)
		c.proposeAsync()
		require.NoError(t, c.peers[1].node.Transfer(1, 2))
		time.Sleep(election / 2)
		require.False(t, voted.Load())
		c.hung[3].Store(false)
		eventually(t, "the vote", voted.Load)
	})
}

func TestLogWriter_FailedSyncReleasesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newVictim()
		c := startSlowDisks(t, 3, v.option(v.failLogSyncs))
		tail := &c.peers[1].node.replica(1).tail
		before := c.applied()
		v.armed.Store(true)
		c.proposeAsync()
		require.ErrorIs(t, v.failed.Err(), syscall.EIO)
		require.Equal(t, before, c.applied())
		require.Equal(t, before[0], tail.durable.Load())
	})
}

func TestLogWriter_HungLeaderIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSlowDisks(t, 3)
		c.hung[1].Store(true)
		c.proposeAsync()
		c.leader(1, c.peers[1]).send(1)
	})
}

func TestLogWriter_BoundsQueuedBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &logWriter{timedLog: timedLog{writes: newWriteMonitor(Config{ElectionTimeout: election})}}
		w.next = &logWrite{}
		running := w.advanceLocked()
		overHalf := []raftpb.Update{{EntriesToSave: []raftpb.Entry{{Cmd: make([]byte, maxQueuedBytes/2)}}}}
		blocking, _ := w.enqueue(overHalf, false)
		require.Nil(t, blocking)
		blocking, _ = w.enqueue(overHalf, false)
		require.Same(t, running, blocking)
	})
}

func TestLogWriter_StopsDuringWrite(t *testing.T) {
	for name, stop := range map[string]func(*peer){
		"close": func(p *peer) {
			node := p.node
			p.stop()
			time.Sleep(election)
			require.NoError(p.cluster.t, node.Failure())
		},
		"removal": func(p *peer) { require.NoError(p.cluster.t, p.node.Update(newCatalog(2, 1))) },
	} {
		simulate(t, name, func(t *testing.T) {
			c := startSlowDisks(t, 3)
			c.hung[3].Store(true)
			c.proposeAsync()
			time.AfterFunc(election, func() { c.hung[3].Store(false) })
			stop(c.peers[3])
			time.Sleep(2 * election) // a failure of the node fails the test
		})
	}
}

func TestWriteMonitor_WarnsIfAllDisksAreSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startSlowDisks(t, 3)
		for range 2 {
			for _, p := range c.running() {
				require.NotContains(t, p.log.String(), "slow disk")
				c.hung[p.id].Store(true)
				time.AfterFunc(election*2/5, func() { c.hung[p.id].Store(false) })
			}
			c.proposeAsync()
			time.Sleep(election)
		}
		for _, p := range c.running() {
			require.Regexp(t, "WARN.*slow disk.*ElectionTimeout.*needed_election_timeout=1s min_ttl=4s", p.log.String())
		}
	})
}

func TestWriteMonitor_OnePauseIsNoSlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const pause = 40 * time.Second
		groups := startSlowDisks(t, 3).peers[1].node.groups
		var log testutil.Buffer
		m := newWriteMonitor(Config{ElectionTimeout: time.Second, Logger: slog.New(slog.NewTextHandler(&log, nil))})
		write := func(workers int, duration time.Duration) {
			start := time.Now()
			time.Sleep(duration)
			for range workers {
				m.reportIfSlow(start, groups)
			}
		}

		write(2, pause)
		require.Empty(t, log.String(), "a pause delays the writes of all workers")
		time.Sleep(time.Hour)
		write(1, pause)
		require.Empty(t, log.String(), "the previous pause was long ago")

		write(1, time.Millisecond)
		write(1, 600*time.Millisecond)
		require.Contains(t, log.String(), "needed_election_timeout=3s", "the pause does not set the advice")
	})
}

// On a busy disk, one worker's write begins while that of another is being synced.
func TestWriteMonitor_OverlappingWritesShowSlowDisk(t *testing.T) {
	const syncTime = time.Second
	m := newWriteMonitor(Config{})
	start := time.Now()
	for i, want := range []bool{false, false, true} {
		_, repeated := m.recordSlow(start.Add(time.Duration(i)*syncTime), 2*syncTime)
		require.Equal(t, want, repeated, "write %d", i)
	}
}

func TestWriteMonitor_FastUntilAllRecentWritesAreSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newWriteMonitor(Config{})
		m.end(m.begin(1))
		for range recentWrites {
			require.True(t, m.isFast())
			w := m.begin(1)
			time.Sleep(fastWrite)
			m.end(w)
		}
		require.False(t, m.isFast())
	})
}
