package clustersim

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// This file has a second faulty client, whose name has a policy. The policy changes in each round,
// but the client only tries what no version allows, because a member may not have reloaded the file
// yet.

const (
	restrictedName = "restricted"
	deniedName     = "denied"
	// restrictedMinHold is the longest minimum hold of that name.
	restrictedMinHold = time.Millisecond
)

// policyFile returns the path of the members' policy file, which it creates at first.
func (r *run) policyFile() string {
	if r.policies == "" {
		r.policies = filepath.Join(r.dir, "policies.json")
		r.restricted = &faultyClient{r: r, rng: r.newRand(), name: restrictedName, secret: wire.NewSecret()}
		r.changePolicy()
	}
	return r.policies
}

// changePolicy writes a new version of the policy. It returns the only element of Policy.Read,
// which differs between versions.
func (r *run) changePolicy() (marker string) {
	marker = fmt.Sprint("set at ", time.Now().UnixNano())
	prefixes := []string{}
	for _, tag := range r.freeTags[:min(r.Groups, maxWorkloadGroups, len(r.freeTags))] {
		prefixes = append(prefixes, tag+restrictedName)
	}
	type object = map[string]any
	data, err := json.Marshal(object{"tenants": object{
		"*":        object{"lock": []string{""}},
		deniedName: object{"deny": true},
		restrictedName: object{
			"lock": prefixes, "read": []string{marker},
			"max_ttl": protocol.MinTTL(r.ElectionTimeout).String(), "max_min_hold": restrictedMinHold.String(),
		},
	}})
	require.NoError(r.t, err)
	require.NoError(r.t, os.WriteFile(r.policies, data, 0o600))
	return marker
}

// checkPolicy checks that every member enforces the version with this marker after the faults have
// healed.
func (r *run) checkPolicy(marker string) {
	for _, n := range r.activeMembers() {
		r.eventually(fmt.Sprint("enforce the policy on ", n), func(ctx context.Context) error {
			ctx, cancel := context.WithTimeout(ctx, protocol.ResponseTimeout(r.ElectionTimeout))
			defer cancel()
			c := r.restricted.dial(ctx, n.address, 1, false)
			if c == nil {
				return errors.New("cannot connect")
			}
			defer c.Close()
			if p := c.Cluster.Policy; p == nil || !slices.Equal(p.Read, []string{marker}) {
				return fmt.Errorf("it has the policy %+v, want the one %s", p, marker)
			}
			return nil
		})
	}
	r.reached.add("policies checked", 1)
}

// asRestricted returns a misuse that is tried under the restricted name.
func asRestricted(try func(*faultyConn) bool) func(*faultyConn) bool {
	return func(faulty *faultyConn) bool {
		c := faulty.r.restricted.dial(faulty.ctx, faulty.address, faulty.group, false)
		if c == nil {
			return false
		}
		defer c.Close()
		return c.Cluster.Policy == nil || try(c)
	}
}

// connectAsDenied reports whether the member accepts a denied tenant.
func connectAsDenied(faulty *faultyConn) bool {
	denied := &faultyClient{r: faulty.r, name: deniedName, secret: wire.NewSecret()}
	c := denied.dial(faulty.ctx, faulty.address, faulty.group, false)
	if c != nil {
		c.Close()
	}
	return c != nil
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
	history.Pick(c.rng,
		func() { a.Claims = []statemachine.Claim{other} },
		func() { a.Claims = []statemachine.Claim{other, a.Claims[0]} },
		func() { a.TTL++ },
		func() { a.MinHold = restrictedMinHold + 1 },
		func() { a.LockDelay = 1 },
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
	result, err := c.Query(c.ctx, c.group, protocol.Query{Key: &protocol.KeyQuery{Key: c.key()}})
	if err == nil && result.Denied == "" {
		return true
	}
	result, _ = c.Query(c.ctx, c.group, protocol.Query{List: &protocol.ListQuery{Limit: protocol.MaxPageItems}})
	return result.More || slices.ContainsFunc(result.Page, func(k protocol.Key) bool { return !strings.HasSuffix(k.Key, restrictedName) })
}
