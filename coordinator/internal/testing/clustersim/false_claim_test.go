package clustersim

import (
	"context"
	"errors"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/deadlock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// claimOtherLease checks that a false claim causes no deadlock. The subject holds key and waits for
// laterKey, which the other process holds. The faulty client waits for key, and claims to hold
// laterKey.
func (s *scenario) claimOtherLease() {
	outer, err := s.subject.Coordinator.Acquire(s.r.ctx, s.key)
	if err != nil {
		return
	}
	defer outer.ReleaseAsync()
	claimed, err := s.other.Coordinator.Acquire(s.r.ctx, s.laterKey)
	if err != nil {
		return
	}
	defer claimed.ReleaseAsync()

	ctx, cancel := context.WithTimeout(s.r.ctx, 3*deadlock.Timeout)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		s.waitWithFalseClaim(ctx)
	}()
	nested, unbind := outer.Bind(ctx)
	defer unbind()
	inner, err := s.subject.Coordinator.Acquire(nested, s.laterKey)
	switch {
	case err == nil:
		_ = inner.ReleaseAsync()
	case errors.Is(err, coordinator.ErrWouldDeadlock):
		s.reportf("nested Acquire: %v", err)
	case errors.Is(err, context.DeadlineExceeded) && wait.IsClosed(outer.Contended()):
		s.checked()
	}
	cancel()
	<-stopped
}

// waitWithFalseClaim keeps the faulty client's request queued until ctx is done. It then expires.
func (s *scenario) waitWithFalseClaim(ctx context.Context) {
	client := &faultyClient{r: s.r, secret: wire.NewSecret()}
	c := client.dial(ctx, s.memberAddress, 1, false)
	if c == nil {
		return
	}
	defer c.Close()
	if c.Cluster.Groups == 0 { // not bootstrapped
		return
	}
	laterGroup := protocol.GroupOf(s.laterKey, c.Cluster.Groups)
	result, _ := c.Query(ctx, laterGroup, protocol.Query{Linearizable: true, Key: &protocol.KeyQuery{Key: s.laterKey}})
	holder, held := result.Key.FirstLease()
	c.group = protocol.GroupOf(s.key, c.Cluster.Groups)
	if !held || !c.openSession() {
		return
	}
	batch := c.batch(statemachine.Acquire{
		Seq: 1, Wait: true, TTL: protocol.MinTTL(s.r.ElectionTimeout),
		Claims:  []statemachine.Claim{{Key: s.key, Mode: statemachine.Exclusive}},
		Options: statemachine.Options{Holding: []statemachine.LeaseRef{{Group: laterGroup, Lease: holder.Lease}}},
	})
	for {
		c.Propose(c.group, c.encode(batch), 0, nil)
		if !wait.Sleep(ctx, s.r.ElectionTimeout) {
			return
		}
		batch.Number++
		batch.Commands = nil
	}
}
