package raftnode

import (
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// Stats holds the counters of one replica since Open.
type Stats struct {
	LeaderChanges      uint64 // changes of leader or term, including loss of the leader
	Promotions         uint64 // activations of the leader loop
	EarlyCampaigns     uint64 // attempts to campaign because the leader has exited or is silent
	ExpireProposed     uint64 // Expire and timer commands
	SnapshotsInstalled uint64 // snapshots received from a peer
	SnapshotsCreated   uint64 // includes aborted snapshots
	EntriesSkipped     uint64 // malformed entries
	AppliedIndex       statemachine.Index
}

type counters struct {
	leaderChanges, promotions            atomic.Uint64
	earlyCampaigns, expireProposed       atomic.Uint64
	snapshotsInstalled, snapshotsCreated atomic.Uint64
	entriesSkipped, applied              atomic.Uint64
}

// Stats returns the counters of a group, or the zero value for an unknown group.
// It never blocks.
func (n *Node) Stats(group statemachine.GroupID) Stats {
	r := n.replica(group)
	if r == nil {
		return Stats{}
	}
	c := &r.counters
	return Stats{
		LeaderChanges:      c.leaderChanges.Load(),
		Promotions:         c.promotions.Load(),
		EarlyCampaigns:     c.earlyCampaigns.Load(),
		ExpireProposed:     c.expireProposed.Load(),
		SnapshotsInstalled: c.snapshotsInstalled.Load(),
		SnapshotsCreated:   c.snapshotsCreated.Load(),
		EntriesSkipped:     c.entriesSkipped.Load(),
		AppliedIndex:       statemachine.Index(c.applied.Load()),
	}
}

// ApplyingSince returns when the group's apply loop began its current operation:
// applying committed entries or syncing the store. It never blocks.
//
// It returns false if the loop is idle or the group is unknown. It also returns
// false during a snapshot install, whose duration depends on the snapshot's size.
func (n *Node) ApplyingSince(group statemachine.GroupID) (time.Time, bool) {
	r := n.replica(group)
	if r == nil {
		return time.Time{}, false
	}
	return r.machine.applying.Since()
}

// SinceRenewal returns the time since the local replica applied a session's last
// batch, or 0 if it has none. Opening the replica or installing a snapshot resets
// the time.
func (n *Node) SinceRenewal(group statemachine.GroupID, id statemachine.SessionID) time.Duration {
	r := n.replica(group)
	if r == nil {
		return 0
	}
	return r.machine.proposer.sinceRenewal(id)
}
