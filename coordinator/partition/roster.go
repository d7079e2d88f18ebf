package partition

import (
	"context"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/token"
)

const (
	// leaveTimeout is how long an owner may take to answer after it has left the roster. A process
	// that stops leaves first, and its running calls then go on for up to drainTimeout.
	leaveTimeout = drainTimeout + 2*time.Second
	// rewatchInterval is the delay after a watch of the roster has failed.
	rewatchInterval = time.Second
)

// A rosterEntry is an unbroken time during which one process is on the roster.
//
// A frozen process still accepts connections, so a forward to it would last until its caller's
// deadline. The router's only sign of that is that the process's roster lease expires. So each
// forward is bound to its owner's entry.
type rosterEntry struct {
	newest token.Token     // of the process's leases on the roster; guarded by table.mu
	ctx    context.Context // is canceled leaveTimeout after the process has left
	cancel context.CancelFunc
}

func newRosterEntry() *rosterEntry {
	ctx, cancel := context.WithCancel(context.Background())
	return &rosterEntry{ctx: ctx, cancel: cancel}
}

func (t *table) watchRoster() {
	for {
		for info, err := range t.set.c.Watch(t.ctx, t.set.rosterKey()) {
			if err == nil {
				err = checkRoster(info.Holders, t.set.count)
			}
			t.setRoster(info.Holders, err)
		}
		if !wait.Sleep(t.ctx, rewatchInterval) {
			return
		}
	}
}

// setRoster stores one result of the watch. An error does not show that any process has left, so
// it ends no entry.
func (t *table) setRoster(holders []coordinator.Holder, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.rosterErr = err
	if err == nil {
		next := nextRoster(t.roster, holders)
		for id, entry := range t.roster {
			if next[id] != entry {
				time.AfterFunc(leaveTimeout, entry.cancel)
			}
		}
		t.roster = next
	}

	// Partitions are about to move, or the waiting calls must learn of the error.
	wait.Notify(t.changed)
	for _, g := range t.gates {
		wait.Notify(g.changed)
	}
}

// nextRoster returns the entries of holders, which lists the oldest lease first.
//
// A process keeps its entry only while one of the leases that the entry has seen remains. The watch
// can skip states, so a frozen start may have been replaced by a new one with the same identity.
func nextRoster(previous map[identity]*rosterEntry, holders []coordinator.Holder) map[identity]*rosterEntry {
	next := map[identity]*rosterEntry{}
	for _, h := range holders {
		if h.Revoked {
			continue
		}
		id := identityOf(h)
		if next[id] == nil { // h is the process's oldest lease
			next[id] = previous[id]
			if next[id] == nil || h.Token > next[id].newest {
				next[id] = newRosterEntry()
			}
		}
		next[id].newest = h.Token
	}
	return next
}

// An identity is what all starts of one process have in common.
type identity struct {
	process coordinator.Process
	value   string
}

func identityOf(h coordinator.Holder) identity {
	_, value := parseMetadata(h.Metadata)
	return identity{h.Process, value}
}

func (o Owner) identity() identity { return identity{o.Process, o.Value} }

// self returns the Process that the holders of s's Coordinator have.
func (s *Set) self() coordinator.Process {
	status := s.c.Status()
	return coordinator.Process{Node: status.NodeID, Client: status.Client, Instance: status.Instance}
}
