package clustersim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/statemachine"
)

// This file has a second faulty client, whose name has a policy. The policy changes in each round, but
// the client only tries what no version allows, because a member that was cut off may have an old one.

const (
	restrictedName = "restricted"
	// restrictedMinHold is the longest minimum hold of that name.
	restrictedMinHold = time.Millisecond
)

// policyChange is a policy that a cluster has acknowledged.
type policyChange struct {
	cluster coordinator.ClusterID
	marker  string // the only element of Policy.Read, which differs between versions
}

// changePolicy sets a new version of the policy. The cluster must be healthy.
func (r *run) changePolicy() policyChange {
	if r.restricted == nil {
		r.restricted = &faultyClient{r: r, rng: r.newRand(), name: restrictedName, secret: wire.NewSecret()}
	}
	change := policyChange{marker: fmt.Sprint("set at ", time.Now().UnixNano())}
	p := admin.Policy{
		Name: restrictedName, Read: []string{change.marker},
		MaxTTL: protocol.MinTTL(r.ElectionTimeout), MaxMinHold: restrictedMinHold,
	}
	for _, tag := range r.freeTags[:min(r.Groups, maxWorkloadGroups, len(r.freeTags))] {
		p.Lock = append(p.Lock, tag+restrictedName)
	}
	operator := r.admin.process.Coordinator
	r.eventually("set a policy", func(ctx context.Context) error { return admin.SetPolicy(ctx, operator, p) })
	change.cluster = operator.Status().ClusterID
	return change
}

// checkPolicy checks that every member enforces change after the faults have healed. It skips a
// recovered cluster, whose survivors may have had old disks or none.
func (r *run) checkPolicy(change policyChange) {
	if r.admin.process.Coordinator.Status().ClusterID != change.cluster {
		return
	}
	for _, n := range r.activeMembers() {
		r.eventually(fmt.Sprint("enforce the policy on ", n), func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, protocol.ResponseTimeout(r.ElectionTimeout))
			defer cancel()
			c := r.restricted.dial(ctx, n.address, 1, false)
			if c == nil {
				return errors.New("cannot connect")
			}
			defer c.Close()
			if p := c.Cluster.Policy; p == nil || !slices.Equal(p.Read, []string{change.marker}) {
				return fmt.Errorf("it has the policy %+v, want the one %s", p, change.marker)
			}
			return nil
		})
	}
	r.reached.add("policies checked", 1)
}

// asRestricted returns a misuse that is tried under the restricted name, if the member has its policy.
func asRestricted(try func(*faultyConn) bool) func(*faultyConn) bool {
	return func(faulty *faultyConn) bool {
		c := faulty.r.restricted.dial(faulty.ctx, faulty.address, faulty.group, false)
		if c == nil {
			return false
		}
		defer c.Close()
		return c.Cluster.Policy != nil && try(c)
	}
}

// acquireBeyondPolicy reports whether a request that exceeds the policy is granted or queued.
func acquireBeyondPolicy(c *faultyConn) bool {
	if !c.openSession() {
		return false
	}
	a := c.acquire()
	a.Wait = true
	other := a.Claims[0]
	a.Claims[0].Key = c.r.freeTags[c.group-1] + restrictedName
	workload.Pick(c.rng,
		func() { a.Claims = []statemachine.Claim{other} },
		func() { a.Claims = []statemachine.Claim{other, a.Claims[0]} },
		func() { a.TTL++ },
		func() { a.MinHold = restrictedMinHold + 1 },
		func() { a.LockDelay = a.TTL + 1 },
	)()
	batch := c.batch(a)
	batch.Commands = append(batch.Commands, statemachine.Cancel{Seq: a.Seq})
	c.Propose(c.group, c.encode(batch), 0, nil)
	for {
		event, ok := nextEvent[statemachine.Event](c)
		if !ok {
			return false
		}
		switch e := event.(type) {
		case statemachine.Granted, statemachine.Queued:
			return true
		case statemachine.CommandRejected:
			c.r.reached.add("requests denied by a policy", 1)
			return e.Reason != statemachine.RejectedDenied
		}
	}
}

// readBeyondPolicy reports whether the member shows a key of another process.
func readBeyondPolicy(c *faultyConn) bool {
	result, err := c.Query(c.ctx, c.group, protocol.Query{Key: c.key()})
	if err == nil && result.Denied == "" {
		return true
	}
	result, _ = c.Query(c.ctx, c.group, protocol.Query{List: &protocol.Range{Limit: protocol.MaxPageItems}})
	return result.More || slices.ContainsFunc(result.Page, func(k protocol.Key) bool { return !strings.HasSuffix(k.Key, restrictedName) })
}
