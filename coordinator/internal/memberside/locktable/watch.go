package locktable

import (
	"context"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// keyWatchers serves the calls of Table.WaitKey.
type keyWatchers struct {
	changed wait.Keyed // notified when the holders of a key change
	// checkMu serializes the checks of WaitKey, or the apply loop would wait for thousands of them
	// at once. largeCheckMu does the same for keys with many holders. Those checks are slow, and
	// with a single lock, one client's watches would delay everyone else's.
	checkMu      sync.Mutex
	largeCheckMu sync.Mutex
}

// WaitKey blocks until the holders of key may differ from those with the given
// protocol.Key.Digest. The error is the cause of ctx.
func (t *Table) WaitKey(ctx context.Context, key string, digest uint64) error {
	watchers := &t.watchers
	signal, cancel := watchers.changed.Subscribe(key)
	defer cancel()
	// Take the channel before comparing, so that no change can fall between the two.
	changed := signal.Next()
	current, ok := t.readHolders(ctx, &watchers.checkMu, key, protocol.MaxPageHolders)
	if ok && current.Unlisted > 0 {
		current, ok = t.readHolders(ctx, &watchers.largeCheckMu, key, statemachine.MaxListedHolders)
	}
	// If the key could not be read, ctx has ended, or the failure of the node is about to end it.
	if ok && current.Digest() != digest {
		return nil
	}
	select {
	case <-changed:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// readHolders returns the first holders of key, which it reads while holding turn. It returns
// false if ctx has ended by then, or the node has failed.
func (t *Table) readHolders(ctx context.Context, turn *sync.Mutex, key string, holders int) (k protocol.Key, ok bool) {
	turn.Lock()
	defer turn.Unlock()
	if ctx.Err() != nil {
		return k, false
	}
	err := t.View(func(m *statemachine.Machine) { k.KeySummary, _ = m.ShortKeySummary(key, holders, 0) })
	return k, err == nil
}
