package gossip

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
)

// If the progress outlasted its outage, a restart during the next one would resume it, and the
// node would retire before catalog.RetireAfter has passed.
func TestGate_StoresProgressUntilMajorityReturns(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		const outage = 20 * time.Second
		cl.seeds = []string{address(1), address(2), address(3)}
		cl.changeCatalog(func(c *catalog.Catalog) {
			for i := range c.Members {
				c.Members[i].Ephemeral = true
			}
		})
		empty := cl.startAt(4, t.TempDir(), address(2))
		cl.startAt(5, t.TempDir(), address(3))
		one := cl.start(1)
		time.Sleep(outage)
		require.Equal(t, outage, one.id.State().Retiring.Lasted)

		one.stop()
		one = cl.start(1)
		time.Sleep(outage)
		require.Equal(t, 2*outage, one.id.State().Retiring.Lasted, "after a restart")

		empty.stop()
		empty = cl.startAt(6, t.TempDir(), address(2))
		require.EqualValues(t, 6, one.id.State().Retiring.Processes[address(2)], "before the next checkpoint")

		empty.stop()
		cl.start(2)
		settle()
		require.Zero(t, one.id.State().Retiring)
	})
}

func TestGate_RoundIsNotExtendedWhileLeasesMayExist(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		const silent = "silent:1"
		cl.seeds = []string{silent}
		cl.network.Isolate(silent)
		cl.schedulingDelay = 2 * time.Second
		cl.changeCatalog(func(c *catalog.Catalog) { c.MaxTTL = 2 * time.Minute })
		const limit = 20 * time.Second
		one := cl.start(1)
		var s series
		roundTime := func() time.Duration {
			round := one.makeRound(&s)
			return round.Ended.Sub(round.Began)
		}
		require.Equal(t, limit, roundTime(), "the quorum may have been lost a moment ago")
		time.Sleep(cl.catalog.MaxTTL)
		require.Greater(t, roundTime(), limit, "all leases have ended")
		cl.start(2)
		require.Equal(t, limit, roundTime(), "the quorum is back")
	})
}

func TestGate_FoundDownNeedsConsecutiveRounds(t *testing.T) {
	g := &Gate{cfg: Config{Seeds: NewSeeds(nil)}}
	var s series
	down := catalog.RolloutCheck{DownAfter: 2 * time.Second}
	for second, check := range []catalog.RolloutCheck{down, down, {}, down, down, down} {
		require.False(t, g.FoundDown(), "before second %d", second)
		g.recordRolloutCheck(&s, check, time.Unix(int64(second), 0))
	}
	require.True(t, g.FoundDown())
}

func TestSeeds_ProblemEndsForGood(t *testing.T) {
	s := NewSeeds([]string{address(1)})
	require.ErrorIs(t, s.Problem(), errAskingSeeds)
	g := &Gate{cfg: Config{Seeds: s, OnChange: func() {}}}
	unlisted := errors.New("unlisted")
	for _, round := range []struct{ found, want error }{{unlisted, unlisted}, {nil, nil}, {unlisted, nil}} {
		g.recordRolloutCheck(&series{}, catalog.RolloutCheck{SeedsErr: round.found}, time.Now())
		require.Equal(t, round.want, s.Problem())
	}
}

// A name server may list a process only some time after it has joined a quorum.
func TestGate_AsksSeedsUntilTheyListIt(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		two := cl.start(2)
		cl.seeds = []string{"peers:1"}
		listedAt := time.Now().Add(exchangeInterval)
		cl.network.SetLookup(func(_ context.Context, _, host string) ([]string, error) {
			switch {
			case host != "peers":
				return []string{host}, nil
			case time.Now().Before(listedAt):
				return []string{"node-2"}, nil
			}
			return []string{"node-1", "node-2"}, nil
		})
		one := cl.start(1)
		for n, replica := range map[*node]catalog.ReplicaReport{one: {ID: 1}, two: {ID: 2, Term: 1}} {
			report := n.Reports()[n.node]
			report.Replicas = map[statemachine.GroupID]catalog.ReplicaReport{1: replica}
			n.Publish(report) // the group can commit, so only the seeds cause further rounds
		}
		require.ErrorContains(t, one.cfg.Seeds.Problem(), "do not lead to this process")
		time.Sleep(2 * exchangeInterval)
		require.NoError(t, one.cfg.Seeds.Problem())
	})
}
