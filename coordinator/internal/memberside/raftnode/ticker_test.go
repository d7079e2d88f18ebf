package raftnode

import (
	"context"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

// newLeadingTicker returns a ticker that is not running, and its only replica, which leads term 5.
func newLeadingTicker() (*raftTicker, *replica) {
	groups := idleGroups(1)
	r := groups.get(1)
	r.leader.set(r.id, 5)
	return newRaftTicker(Config{ElectionTimeout: election}, groups, nil), r
}

// advanceBy makes the given number of ticks, and returns their messages of one type.
func (t *raftTicker) advanceBy(ticks int, kind raftpb.MessageType) (messages []raftpb.Message) {
	for range ticks {
		for _, m := range t.advance(nil) {
			if m.Type == kind {
				messages = append(messages, m)
			}
		}
	}
	return messages
}

// Each case starts from a leader that has stepped down, and has then received a response.
func TestTicker_CampaignsOnlyAfterEarlyStepDown(t *testing.T) {
	for name, tc := range map[string]struct {
		campaigns int
		change    func(*leaderView)
	}{
		"stepped down": {1, func(*leaderView) {}},
		"leads":        {0, func(v *leaderView) { v.set(v.self, 5) }},
		"later term":   {0, func(v *leaderView) { v.set(0, 6) }},
		"old response": {0, func(*leaderView) { time.Sleep(election / 2) }},
		"resigned":     {0, (*leaderView).resign},
	} {
		simulate(t, name, func(t *testing.T) {
			ticker, r := newLeadingTicker()
			r.leader.set(0, 5)
			r.leader.recordResponse(5)
			tc.change(r.leader)
			require.Len(t, ticker.advanceBy(1, raftpb.TimeoutNow), tc.campaigns)
		})
	}
}

// Each case counts the reports in the three election timeouts after a snapshot has failed.
func TestTicker_RepeatsSnapshotReportWhileNeeded(t *testing.T) {
	for name, tc := range map[string]struct {
		follower                  uint64
		retried, deposed, deleted bool
		reports                   int
	}{
		"follower waits":      {follower: 2, reports: 3},
		"follower is removed": {follower: 99, reports: 1},
		"leader is deposed":   {follower: 2, deposed: true, reports: 1},
		"leader is deleted":   {follower: 2, deleted: true},
		"next snapshot runs":  {follower: 2, retried: true},
	} {
		t.Run(name, func(t *testing.T) {
			ticker, r := newLeadingTicker()
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			r.ctx = ctx
			events := newListener(ticker.groups, ticker, nil)
			info := raftio.SnapshotInfo{ShardID: 1, ReplicaID: tc.follower}
			events.SendSnapshotStarted(info)
			events.SendSnapshotAborted(info)
			switch {
			case tc.retried:
				events.SendSnapshotStarted(info)
			case tc.deposed:
				r.leader.set(3, 6)
			case tc.deleted:
				cancel()
			}

			require.Empty(t, ticker.advanceBy(electionTicks-1, raftpb.SnapshotStatus))
			reports := ticker.advanceBy(2*electionTicks+1, raftpb.SnapshotStatus)
			require.Len(t, reports, tc.reports)
			for _, m := range reports {
				require.True(t, m.Reject)
			}
			if tc.deleted {
				require.Empty(t, ticker.snapshots)
			}
		})
	}
}
