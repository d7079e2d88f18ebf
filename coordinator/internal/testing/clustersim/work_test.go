package clustersim

import (
	"fmt"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// exceedWork proposes a batch whose requests have more keys than one entry may handle. It reports
// whether the group applied the last command, which it must drop.
//
// The member truncates the first such batches, until the tenant's window has grown.
func (c *faultyConn) exceedWork() bool {
	const batches = 4
	for range batches {
		if c.exceedWorkOnce() {
			return true
		}
	}
	return false
}

func (c *faultyConn) exceedWorkOnce() bool {
	var commands []statemachine.Command
	for range statemachine.MaxEntryKeys / statemachine.MaxClaims {
		a := c.acquire()
		a.Claims = nil
		for i := range statemachine.MaxClaims {
			a.Claims = append(a.Claims, statemachine.Claim{Key: fmt.Sprintf("%s/%03d", c.key(), i), Mode: statemachine.Exclusive})
		}
		commands = append(commands, a, statemachine.Release{Seq: a.Seq})
	}
	last := c.acquire()
	batch := c.batch(last)
	batch.Commands = append(commands, last)
	c.Propose(c.group, c.encode(batch), 0, nil)
	applied, ok := nextEvent[statemachine.Applied](c)
	if !ok {
		return false
	}
	if applied.Dropped == len(commands)/2+1 { // the keys of a release count too
		c.r.reached.add("commands dropped", 1)
	}
	result, err := c.Query(c.ctx, c.group, protocol.Query{Key: &protocol.KeyQuery{Key: last.Claims[0].Key}})
	return err == nil && result.Found
}
