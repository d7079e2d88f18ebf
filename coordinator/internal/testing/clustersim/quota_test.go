package clustersim

import (
	"fmt"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/statemachine"
)

// The members' ClientLimits in each group. Correct clients stay far below the half that the faulty
// client leaves, except during an overload.
const (
	clientBytes    = 512 << 10
	clientSessions = 32
)

// exceedSessions leaves a lease in one session more than its name may have. The sessions remain
// when the leases have expired, so later ones must reclaim them.
func (c *faultyConn) exceedSessions() bool {
	return c.exceedQuota("sessions", clientSessions/2+1, func(*statemachine.Acquire, string) []statemachine.Command { return nil })
}

// exceedBytes leaves a large minimum hold in each of several sessions, which it closes. Together
// they exceed the quota of its name.
func (c *faultyConn) exceedBytes() bool {
	const largeKeys = statemachine.MaxClaims - 1
	const requestBytes = largeKeys * (192 + statemachine.MaxKeyBytes) // at least
	return c.exceedQuota("bytes", clientBytes/2/requestBytes+1, func(a *statemachine.Acquire, prefix string) []statemachine.Command {
		for i := range largeKeys {
			key := fmt.Sprintf("%s%0*d", prefix, statemachine.MaxKeyBytes-len(prefix), i)
			a.Claims = append(a.Claims, statemachine.Claim{Key: key, Mode: statemachine.Exclusive})
		}
		a.MinHold = a.TTL
		return []statemachine.Command{statemachine.CloseSession{}}
	})
}

// exceedQuota makes one request in each of n new sessions, and reports whether the group has held
// all of them at once. extend may add keys with the given prefix to a request, and returns the
// commands that follow it.
func (c *faultyConn) exceedQuota(resource string, n int, extend func(a *statemachine.Acquire, prefix string) []statemachine.Command) bool {
	template := c.acquire()
	first := c.key() + "/first/"
	var wg sync.WaitGroup
	for i := range n {
		a := template
		a.Claims = []statemachine.Claim{{Key: fmt.Sprint(first, i), Mode: statemachine.Exclusive}}
		then := extend(&a, fmt.Sprint(c.key(), "/other/", i, "/"))
		instance := &faultyClient{r: c.r, secret: wire.NewSecret()}
		wg.Go(func() {
			conn := instance.dial(c.ctx, c.address, c.group, false)
			if conn == nil {
				return
			}
			defer conn.Close()
			if conn.openSession() && conn.exceedsQuota(a, then) {
				c.r.reached.add("quota of "+resource+" reached", 1)
			}
		})
	}
	wg.Wait()
	// Grants would prove nothing, because the first request may have ended before the last one was
	// made. A page shows a single state.
	result, _ := c.Query(c.ctx, c.group, protocol.Query{List: &protocol.ListQuery{Prefix: first, Limit: n}})
	return len(result.Page) == n
}

// exceedsQuota proposes a and then other commands. It reports whether a is rejected for a quota.
func (c *faultyConn) exceedsQuota(a statemachine.Acquire, then []statemachine.Command) bool {
	batch := c.batch(a)
	batch.Commands = append(batch.Commands, then...)
	for {
		c.Propose(c.group, c.encode(batch), 0, nil)
		applied, ok := nextEvent[statemachine.Applied](c)
		if !ok {
			return false
		}
		if applied.Dropped < len(batch.Commands) {
			break
		}
		batch.Number++ // the member had no room for a
		wait.Sleep(c.ctx, c.r.ElectionTimeout/100)
	}
	result, _ := nextEvent[statemachine.Event](c)
	rejected, _ := result.(statemachine.CommandRejected)
	return rejected.Quota != nil
}
