package raftnode

import (
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/locktable"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Stats holds the counters of one replica since Open.
type Stats struct {
	locktable.Stats
	LeaderChanges      uint64 // changes of leader or term, including loss of the leader
	EarlyCampaigns     uint64 // attempts to campaign because the leader has exited or is silent
	SnapshotsInstalled uint64 // snapshots received from a peer
	SnapshotsCreated   uint64 // includes aborted snapshots
}

type counters struct {
	leaderChanges, earlyCampaigns        atomic.Uint64
	snapshotsInstalled, snapshotsCreated atomic.Uint64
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
		Stats:              r.table.Stats(),
		LeaderChanges:      c.leaderChanges.Load(),
		EarlyCampaigns:     c.earlyCampaigns.Load(),
		SnapshotsInstalled: c.snapshotsInstalled.Load(),
		SnapshotsCreated:   c.snapshotsCreated.Load(),
	}
}

// HotKeys returns locktable.Table.HotKeys, or nil for an unknown group.
func (n *Node) HotKeys(group statemachine.GroupID) []protocol.HotKey {
	r := n.replica(group)
	if r == nil {
		return nil
	}
	return r.table.HotKeys()
}

// ApplyingSince returns when the group's apply loop began its current operation:
// applying committed entries or encoding a snapshot. It never blocks.
//
// It returns false if the loop is idle or the group is unknown. It also returns
// false during a snapshot install, whose duration depends on the snapshot's size.
func (n *Node) ApplyingSince(group statemachine.GroupID) (time.Time, bool) {
	r := n.replica(group)
	if r == nil {
		return time.Time{}, false
	}
	return r.applying.Since()
}

// Remaining returns locktable.Table.Remaining for the local replica, or 0 if there is none.
func (n *Node) Remaining(group statemachine.GroupID, h statemachine.Holder) time.Duration {
	r := n.replica(group)
	if r == nil {
		return 0
	}
	return r.table.Remaining(h)
}
