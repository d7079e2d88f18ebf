package host

import (
	"errors"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/statemachine"
)

// This file postpones a start on a full disk.
//
// A running member whose disk fills up waits for space, and its process continues through the other
// members. A restart must not turn that into an outage of the application. But a start has to
// write: it stores its incarnation before any peer may see it, and Pebble creates files when it
// opens the log. So the start is postponed. Its incarnation runs nothing and only tells the router
// where the members are, and Host.run starts another once there is space.

// minStartBytes is the free space at which a postponed start is repeated. If the start needs more,
// it waits like any other write; see raftdir.ShortageWaiter.
const minStartBytes = 1 << 20

// reasonDiskFull is the reason with which a node rejects its peers while its start is postponed.
const reasonDiskFull = "the disk is full"

// canPostpone reports whether a start that has failed with err can wait for disk space. It
// implements datadir.Options.CanPostpone.
func canPostpone(s datadir.State, err error) bool {
	if errors.Is(err, raftnode.ErrAbandoned) {
		return false // the directory must not be used again in this process
	}
	return osutil.IsDiskFull(err) && s.Catalog != nil && s.Replaceable()
}

// postpone stops an incarnation whose start has failed for lack of disk space.
func (in *incarnation) postpone(cause error) {
	in.disconnect()
	err := directoryError(in.cfg.Dir, cause)
	if previous := in.host.current.Load(); previous == nil || previous.postponedErr() == nil {
		in.log.Warn("the disk is full; continuing through the other members until there is space", "cause", err.Error())
	}
	in.postponed.Store(&err)
	cluster := in.publisher.describe(in.id.State().Catalog)
	in.publisher.cluster.Store(&cluster)
	in.host.published.Store(true)
	in.host.changed.Broadcast()
	wait.Notify(in.needsRestart)
}

// withoutRelay is the replicas of an incarnation whose relay has not started. If a postponed start
// offered no replicas, the router would ignore its description of the cluster, and never find the
// other members.
type withoutRelay struct{ protocol.Replicas }

// RequestCredit implements protocol.LocalReplicas. Replicas that do not run give no answer.
func (withoutRelay) RequestCredit(statemachine.GroupID, func(protocol.Credit)) {}

// postponedErr returns why the start was postponed, or nil.
func (in *incarnation) postponedErr() error {
	if err := in.postponed.Load(); err != nil {
		return *err
	}
	return nil
}

// waitForSpace blocks until a postponed start is worth repeating. It returns false if the Host
// stops first.
func (h *Host) waitForSpace() bool {
	for wait.Sleep(h.ctx, h.cfg.ElectionTimeout) {
		if free, err := h.cfg.Env.Gauge(h.cfg.Dir); err != nil || free >= minStartBytes {
			return true
		}
	}
	return false
}
