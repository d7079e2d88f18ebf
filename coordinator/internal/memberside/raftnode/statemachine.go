package raftnode

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	sm "github.com/lni/dragonboat/v4/statemachine"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/locktable"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/statemachine"
)

// stateMachine adapts a replica's lock table to sm.IConcurrentStateMachine.
//
// Dragonboat panics on any error from a state machine. So an error or a panic fails the Node
// instead. From then on, Update does nothing and reports success, and no snapshot is saved.
type stateMachine struct {
	replica *replica
	cfg     *Config
	cancel  context.CancelFunc // ends replica.ctx
	// restored is set while the table has the state of the snapshot from which Dragonboat has yet
	// to start the replica. Node.Open loads that snapshot itself, so that it can return any error.
	restored bool
}

// try calls fn unless the Node has failed, and fails the Node if fn returns an error or panics. It
// reports whether the Node still works.
func (s *stateMachine) try(fn func() error) (ok bool) {
	if s.cfg.failure.err() != nil {
		return false
	}
	err := pebbleutil.CatchPanic(fn)
	if err != nil {
		err = fmt.Errorf("state machine of group %d: %w", s.replica.group, err)
	}
	return !s.cfg.failure.set(err)
}

// Update implements sm.IConcurrentStateMachine.
func (s *stateMachine) Update(entries []sm.Entry) ([]sm.Entry, error) {
	r := s.replica
	r.applying.Begin()
	defer r.applying.End()
	committed := make([]locktable.Entry, len(entries))
	for i, e := range entries {
		committed[i] = locktable.Entry{Index: statemachine.Index(e.Index), Data: e.Cmd}
	}
	s.try(func() error { // a Sink may panic
		r.table.Apply(committed)
		if s.cfg.OnApply != nil {
			s.cfg.OnApply(uint64(r.group), uint64(r.id), entries[len(entries)-1].Index)
		}
		return nil
	})
	if r.applied() > r.snapshotAfter.Load() {
		wait.Notify(r.snapshotDue)
	}
	return entries, nil
}

// Lookup implements sm.IConcurrentStateMachine and is never called: reads go through Node.View.
func (s *stateMachine) Lookup(any) (any, error) { return nil, errors.ErrUnsupported }

// PrepareSnapshot implements sm.IConcurrentStateMachine. It encodes the whole table, and no Update
// runs meanwhile.
func (s *stateMachine) PrepareSnapshot() (any, error) {
	r := s.replica
	r.applying.Begin()
	defer r.applying.End()
	var parts [][]byte
	s.try(func() error {
		return r.table.View(func(m *statemachine.Machine) { parts = m.SnapshotParts() })
	})
	return parts, nil
}

// SaveSnapshot implements sm.IConcurrentStateMachine. It writes the result of PrepareSnapshot to a
// file, while further entries are applied.
func (s *stateMachine) SaveSnapshot(prepared any, w io.Writer, _ sm.ISnapshotFileCollection, _ <-chan struct{}) error {
	ok := s.try(func() error {
		for _, part := range prepared.([][]byte) {
			if _, err := w.Write(part); err != nil {
				return err
			}
		}
		return nil
	})
	if !ok {
		return sm.ErrSnapshotStopped // Dragonboat discards the file and keeps the log
	}
	return nil
}

// RecoverFromSnapshot implements sm.IConcurrentStateMachine.
func (s *stateMachine) RecoverFromSnapshot(from io.Reader, _ []sm.SnapshotFile, stop <-chan struct{}) error {
	if s.restored {
		s.restored = false
		return nil
	}
	r := s.replica
	r.installing.Store(true)
	defer r.installing.Store(false)
	ok := s.try(func() error {
		snapshot, err := io.ReadAll(from)
		if err != nil {
			return err
		}
		r.counters.snapshotsInstalled.Add(1)
		return r.table.Restore(snapshot)
	})
	if ok {
		return nil
	}
	// Dragonboat accepts this error only from a replica that has stopped. It would otherwise apply
	// the entries that follow the snapshot, and panic on the gap.
	<-stop
	return sm.ErrSnapshotStopped
}

// Close implements sm.IConcurrentStateMachine.
func (s *stateMachine) Close() error {
	s.cancel() // first; see startReplica
	s.replica.running.Store(false)
	s.cfg.OnChange()
	return nil
}

// replicaRaft implements locktable.Raft.
type replicaRaft struct {
	engine  *engine
	replica *replica
}

func (r replicaRaft) Leader() (protocol.LeaderInfo, bool) { return r.replica.leader.get() }

func (r replicaRaft) Barrier(ctx context.Context, timeout time.Duration) error {
	return r.engine.barrier(ctx, r.replica, timeout)
}

func (r replicaRaft) Propose(data []byte, timeout time.Duration, done func(error)) {
	r.engine.propose(r.replica.group, data, timeout, done)
}
