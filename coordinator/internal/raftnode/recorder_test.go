package raftnode

import (
	"fmt"
	"reflect"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/statemachine"
)

// notes are what a test is told, and waits for.
type notes struct {
	mu      sync.Mutex
	changed chan struct{} // closed and replaced at each change
}

func newNotes() notes { return notes{changed: make(chan struct{})} }

// tellLocked wakes who waits.
func (n *notes) tellLocked() {
	close(n.changed)
	n.changed = make(chan struct{})
}

// await waits until holds, which is called with n locked.
func (n *notes) await(t testing.TB, what string, holds func() bool) {
	t.Helper()
	timer := time.NewTimer(patience)
	defer timer.Stop()
	for {
		n.mu.Lock()
		if holds() {
			n.mu.Unlock()
			return
		}
		changed := n.changed
		n.mu.Unlock()
		select {
		case <-changed:
		case <-timer.C:
			require.FailNow(t, "waited too long for "+what)
		}
	}
}

// recorder is a Sink that remembers all it was told.
type recorder struct {
	notes
	entries   []entry
	began     []time.Time // of each of entries
	installed []statemachine.SessionState
	leaders   []backend.LeaderInfo
	inside    int // calls that are running
	overlaps  int // calls that met another one
	closed    bool
	late      int // calls after closed was set
}

func newRecorder() *recorder { return &recorder{notes: newNotes()} }

func (r *recorder) note(change func()) {
	r.mu.Lock()
	r.inside++
	if r.inside > 1 {
		r.overlaps++
	}
	if r.closed {
		r.late++
	}
	r.mu.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inside--
	change()
	r.tellLocked()
}

func (r *recorder) Applied(index statemachine.Index, events []statemachine.Event, began time.Time) {
	r.note(func() { r.entries, r.began = append(r.entries, entry{index, events}), append(r.began, began) })
}

func (r *recorder) Installed(state statemachine.SessionState) {
	r.note(func() { r.installed = append(r.installed, state) })
}

func (r *recorder) Leader(leader backend.LeaderInfo) {
	r.note(func() { r.leaders = append(r.leaders, leader) })
}

// find returns the first event that matches.
func (r *recorder) find(match func(statemachine.Event) bool) bool {
	for _, e := range r.entries {
		for _, event := range e.events {
			if match(event) {
				return true
			}
		}
	}
	return false
}

// awaitEvent waits for an event.
func (r *recorder) awaitEvent(t testing.TB, want statemachine.Event) {
	t.Helper()
	r.await(t, fmt.Sprintf("%T%+v", want, want), func() bool {
		return r.find(func(e statemachine.Event) bool { return reflect.DeepEqual(e, want) })
	})
}
