package clustersim

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// clientWatches is ClientLimits.MaxWatches. Correct clients stay far below what the faulty one
// leaves.
const clientWatches = 256

// floodWatches starts more watches than its name may have. It reports whether the member keeps
// them.
func (c *faultyConn) floodWatches() bool {
	const share = clientWatches / 2
	c.seq++
	watch := protocol.Query{Key: &protocol.KeyQuery{Key: c.key(), Unchanged: protocol.Key{}.Digest()}}
	var pending atomic.Int32
	for range share + 8 {
		pending.Add(1)
		go func() { // ends with the step
			defer pending.Add(-1)
			_, _ = c.Query(c.ctx, c.group, watch)
		}()
	}
	// The pauses let those goroutines send their watches, and receive the refusals.
	const pause = time.Microsecond
	return wait.Sleep(c.ctx, pause) && c.responds() && wait.Sleep(c.ctx, pause) && pending.Load() > share
}

// floodReads keeps many linearizable reads in progress on two members, while it commits renewals.
// The reads on each member share barriers. It reports whether one has missed an entry that another
// read had returned before it began.
func (c *faultyConn) floodReads() bool {
	const readersPerMember, readsEach, renewals = 8, 16, 8
	other := c.dial(c.ctx, history.Pick(c.rng, c.addresses...), c.group, false)
	if other == nil {
		return false
	}
	defer other.Close()
	if other.Cluster.ID != c.Cluster.ID {
		return false
	}
	var (
		wg      sync.WaitGroup
		mu      sync.Mutex
		highest statemachine.Index
		stale   bool
	)
	read := func(conn *faultyConn) {
		mu.Lock()
		before := highest
		mu.Unlock()
		result, err := conn.Query(c.ctx, c.group, protocol.Query{Linearizable: true, Key: &protocol.KeyQuery{Key: faultyName}})
		if err != nil {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		stale = stale || result.Index < before
		highest = max(highest, result.Index)
	}
	step := c.r.ElectionTimeout / 1000
	for _, conn := range []*faultyConn{c, other} {
		for i := range readersPerMember {
			wg.Go(func() {
				for n := 0; n < readsEach && wait.Sleep(c.ctx, time.Duration(i)*step); n++ {
					read(conn)
				}
			})
		}
	}
	for range renewals {
		renewal := c.batch(c.acquire())
		renewal.Commands = nil
		c.Propose(c.group, c.encode(renewal), 0, nil)
		wait.Sleep(c.ctx, readersPerMember*step)
	}
	wg.Wait()
	return stale
}
