package raftnode

import (
	"sync"
	"sync/atomic"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
)

// voice is the only way to a Sink. It keeps the calls from overlapping and
// ends them for good.
type voice struct {
	sink  backend.Sink
	muted atomic.Bool
	mu    sync.Mutex // held during a call
}

func (v *voice) say(tell func(backend.Sink)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if !v.muted.Load() {
		tell(v.sink)
	}
}

// mute lets no call begin any more. It does not wait for one that is running.
func (v *voice) mute() { v.muted.Store(true) }

// silence waits for the call that is running.
func (v *voice) silence() {
	v.mu.Lock()
	defer v.mu.Unlock()
}
