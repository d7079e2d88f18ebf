package clustersim

import (
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
)

// rollOutWithoutDisks restarts each member and spare with an empty disk, as a rolling update with
// ephemeral volumes does if the application does not call Shutdown. It goes on as soon as the last
// one is ready, and runs no command.
func (r *run) rollOutWithoutDisks(*node) effect {
	if r.size == 1 {
		return skipped
	}
	for _, n := range history.Shuffled(r.rng, r.members) {
		r.logf("  restart %v", n)
		if r.rng.IntN(2) == 0 {
			r.close(n)
		} else {
			r.crash(n, afterKill)
		}
		empty := r.replaceDisk(n)
		time.Sleep(r.upTo(2 * r.ElectionTimeout))
		r.start(empty)
		r.waitUntilReady(empty)
	}
	return affects()
}

// waitUntilReady polls until n has caught up. It polls much more often than eventually does, so
// that a rollout also acts on a result that is only slightly early.
func (r *run) waitUntilReady(n *node) {
	const pollsPerElection = 50
	deadline := time.Now().Add(r.progressTimeout())
	for {
		err := testcluster.CheckCaughtUp(n.process.Coordinator)
		if err == nil {
			return
		}
		require.True(r.t, time.Now().Before(deadline), "%v is not ready: %v", n, err)
		time.Sleep(r.ElectionTimeout / pollsPerElection)
	}
}
