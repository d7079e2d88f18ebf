package relay

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// noticesPerSecond is the highest rate of the notices that are not urgent.
const noticesPerSecond = 250

// A notice holds the changes that a peer has not been told yet. Suppose that each went out at once:
//
//  1. A handover changes the description of the cluster a dozen times, and the leader of each group
//     twice.
//  2. Thousands of clients receive twenty messages each, so their renewals are late.
//  3. They all begin to dial, and no renewal gets through.
//
// So notices go out at a limited rate, unless the peer is a member or may have a proposal to
// repeat.
type notice struct {
	scheduled bool // a timer will send it
	cluster   bool // the description has changed
	leaders   map[statemachine.GroupID]protocol.LeaderInfo
}

// SetCluster sends a changed description of the cluster to all peers. Clients get none if only the
// version has changed. It does not block.
func (s *Server) SetCluster(cluster protocol.Cluster) {
	previous := *s.latest.Swap(&cluster)
	previous.Version = cluster.Version
	changed := !reflect.DeepEqual(previous, cluster)
	s.mu.Lock()
	conns := slices.Collect(maps.Keys(s.conns))
	s.mu.Unlock()
	for _, c := range conns {
		if changed || c.reserved {
			c.proposersMu.Lock()
			c.notice.cluster = true
			c.scheduleNoticeLocked(false)
			c.proposersMu.Unlock()
		}
	}
}

// Leader reports a change of leader. The first call answers an attach, and is not a change.
func (s subscriber) Leader(info protocol.LeaderInfo) {
	c := s.c
	c.proposersMu.Lock()
	defer c.proposersMu.Unlock()
	if !s.reported.Swap(true) {
		delete(c.notice.leaders, s.group)
		c.respond(outgoing{Response: wire.Response{Group: s.group, Leader: &info}})
		return
	}
	if c.notice.leaders == nil {
		c.notice.leaders = map[statemachine.GroupID]protocol.LeaderInfo{}
	}
	c.notice.leaders[s.group] = info
	p := c.proposers[s.group]
	c.scheduleNoticeLocked(p != nil && !p.idle.Load())
}

func (c *serverConn) scheduleNoticeLocked(urgent bool) {
	switch {
	case urgent || c.reserved:
		c.sendNoticeLocked()
	case !c.notice.scheduled:
		c.notice.scheduled = true
		time.AfterFunc(c.s.noticeLimit.Reserve().Delay(), func() {
			c.proposersMu.Lock()
			defer c.proposersMu.Unlock()
			c.notice.scheduled = false
			c.sendNoticeLocked()
		})
	}
}

// sendNotice sends any changes at once. It does not block.
func (c *serverConn) sendNotice() {
	c.proposersMu.Lock()
	defer c.proposersMu.Unlock()
	c.sendNoticeLocked()
}

// sendNoticeLocked sends the description first. A replica that has been removed reports that it has
// no leader. A client that did not know of the removal would take that for an election, and keep
// checking this member.
func (c *serverConn) sendNoticeLocked() {
	if c.notice.cluster {
		c.queueCluster()
	}
	for group, info := range c.notice.leaders {
		c.respond(outgoing{Response: wire.Response{Group: group, Leader: &info}})
	}
	c.notice.cluster = false
	c.notice.leaders = nil
}

// queueCluster sends the description of the cluster to the peer. It does not block.
func (c *serverConn) queueCluster() {
	// Queue at most one description for each connection. It reads the latest one when it is
	// written, so it also covers the changes that happen until then.
	if !c.clusterQueued.Swap(true) {
		c.respond(outgoing{latestCluster: true})
	}
}
