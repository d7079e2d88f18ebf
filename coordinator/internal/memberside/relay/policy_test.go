package relay

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	sm "github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// tagged returns a key in group 1 that starts with prefix.
func tagged(prefix string) string { return prefix + "{" + key(1, 0) + "}" }

func (f *fixture) setPolicy(p policy.Policy) {
	f.server.SetAccess(policy.Rules{Policies: map[string]*policy.Policy{p.Name: &p}})
	synctest.Wait()
}

// connectAs is like connect for any identity.
func (f *fixture) connectAs(peer transport.Identity) *client {
	secret := wire.NewSecret()
	conn, err := remote.Dial(f.Context(), f.endpoint(peer), protocoltest.Address(1), secret, "pod")
	f.must(err)
	return f.open(conn, secret)
}

func (c *client) ask(q protocol.Query) protocol.Result {
	c.f.Helper()
	ctx, cancel := context.WithTimeout(c.f.Context(), time.Second)
	defer cancel()
	result, err := c.Query(ctx, 1, q)
	c.f.must(err)
	return result
}

var payroll = transport.Identity{Client: "payroll"}

func TestPolicy_DeniesOnlyTheRequest(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		c.commit(acquire(1, tagged("old/1")), acquire(2, tagged("old/2")))
		p := policy.Policy{Name: "app", Lock: []string{"new/"}}
		f.setPolicy(p)
		calls := c.take()
		f.equal("descriptions", len(calls), 1)
		f.equal("policy in the description", *calls[0].(protocol.Cluster).Policy, p)

		events := c.commit(sm.Release{Seq: 1}, acquire(3, tagged("new/1"), tagged("old/3")), acquire(4, tagged("new/2")))
		f.equal("events", len(events), 4)
		f.equal("release", events[1].(sm.Ended).Reason, sm.EndReleased)
		f.equal("denial", events[2], sm.CommandRejected{
			Session: c.last.Session, Number: 2, Ordinal: 1, Seq: 3, Reason: sm.RejectedDenied, Denial: sm.Denial{Right: sm.RightLock, Claim: 1},
		})
		f.equal("grant", events[3].(sm.Granted).Lease.Seq, sm.Seq(4))

		// The batch is sent again, and now passes unchanged. The group must ignore that copy.
		f.server.SetAccess(policy.Rules{})
		c.Propose(1, encodeBatch(c.last), 0, nil)
		f.equal("the denied key is in use", c.query(tagged("old/3")).Found, false)
		f.equal("the earlier lease remains", c.query(tagged("old/2")).Found, true)
	})
}

func TestPolicy_AppliesToTruncatedBatch(t *testing.T) {
	run(t, func(f *fixture) {
		f.setPolicy(policy.Policy{Name: "app"})
		f.equal("grants", f.connect(victim).countGrants(protocol.MaxBatchCommands), 0)
	})
}

func TestPolicy_AppliesOnlyToClients(t *testing.T) {
	run(t, func(f *fixture) {
		denied := func(c *client) bool { return c.query(tagged("a")).Denied != "" }
		f.setPolicy(policy.Policy{Name: policy.DefaultName})
		node := f.connectAs(transport.Identity{Node: 2})
		f.equal("client denied", denied(f.connect(victim)), true)
		f.equal("admin denied", denied(f.connectAs(transport.Identity{Client: "app", Admin: true})), false)
		f.equal("member denied", denied(node), false)
	})
}

func TestPolicy_DeniesReads(t *testing.T) {
	run(t, func(f *fixture) {
		secret := tagged("payroll/1")
		owner := f.connectAs(payroll)
		a := acquire(1, secret)
		a.RequestID = "id"
		granted := owner.commit(a)[1].(sm.Granted)
		digest := owner.query(secret).Key.Digest()

		f.setPolicy(policy.Policy{Name: "app", Read: []string{"app/"}})
		c := f.connect(victim)
		f.host.SetLag(time.Hour) // a denial must not wait for a quorum
		for name, q := range map[string]protocol.Query{
			"key":        {Linearizable: true, Key: &protocol.KeyQuery{Key: secret}},
			"free key":   {Key: &protocol.KeyQuery{Key: tagged("payroll/2")}},
			"token":      {Token: &protocol.TokenQuery{Key: secret, Token: granted.Token}},
			"request ID": {Request: &protocol.RequestQuery{Key: secret, Session: granted.Lease.Session, RequestID: "id"}},
			"watch":      {Key: &protocol.KeyQuery{Key: secret, Unchanged: digest}},
			"list":       {List: &protocol.ListQuery{Prefix: "payroll/", Limit: 1}},
		} {
			start := time.Now()
			result := c.ask(q)
			f.contains(result.Denied, `the policy for "app" does not allow reading`)
			f.equal(name, result, protocol.Result{Denied: result.Denied})
			f.equal(name+": delay", time.Since(start), time.Duration(0))
		}
		f.equal("own policy", c.ask(protocol.Query{Policy: &protocol.PolicyQuery{}}).Policy.Read, []string{"app/"})
	})
}

func TestPolicy_AppliesToReadsInProgress(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		watch := make(chan error, 1)
		go func() {
			_, err := c.Query(f.Context(), 1, watchFree)
			watch <- err
		}()
		synctest.Wait()
		f.setPolicy(policy.Policy{Name: "payroll"})
		f.equal("ended by the policy of another name", len(watch), 0)
		f.setPolicy(policy.Policy{Name: "app"})
		f.equal("ended", len(watch), 1)

		// A read that has finished waiting can no longer be canceled, and is checked when it is
		// written.
		for conn := range f.server.conns {
			result, err := conn.read(1, protocol.Query{Key: &protocol.KeyQuery{Key: watchFree.Key.Key}})
			f.must(err)
			f.contains(result.Denied, "does not allow reading")
		}
	})
}

func TestPolicy_ListsOnlyReadableKeys(t *testing.T) {
	run(t, func(f *fixture) {
		var commands []sm.Command
		var visible []string
		for _, prefix := range []string{"a/", "b/", "c/", "d/", "d/x/", "e/"} {
			for i := range 3 {
				k := tagged(fmt.Sprint(prefix, i))
				commands = append(commands, acquire(len(commands)+1, k))
				if prefix[0] == 'b' || prefix[0] == 'd' {
					visible = append(visible, k)
				}
			}
		}
		f.connectAs(payroll).commit(commands...)
		f.setPolicy(policy.Policy{Name: "app", Lock: []string{"d/x/", "b/"}, Read: []string{"d/", "bb/", "z/"}})
		c := f.connect(victim)

		// Every page must be as if the other keys did not exist.
		for limit := range len(visible) + 2 {
			for _, after := range slices.Concat([]string{"", "a/", "c/1", "e/"}, visible) {
				want := slices.DeleteFunc(slices.Clone(visible), func(k string) bool { return k <= after })
				result := c.ask(protocol.Query{List: &protocol.ListQuery{After: after, Limit: limit}})
				got := []string{}
				for _, k := range result.Page {
					got = append(got, k.Key)
				}
				name := fmt.Sprintf("%d keys after %q", limit, after)
				f.equal(name, got, want[:min(limit, len(want))])
				f.equal(name+": More", result.More, len(want) > limit)
				f.equal(name+": index", result.Index, c.ask(protocol.Query{}).Index)
			}
		}
		f.equal("keys in a narrower prefix", len(c.ask(protocol.Query{List: &protocol.ListQuery{Prefix: "d/x", Limit: 10}}).Page), 3)
	})
}

// A request of another tenant has both a key that the client may read and one that it may not.
func TestPolicy_HidesOtherKeysOfARequest(t *testing.T) {
	run(t, func(f *fixture) {
		shared, secret := tagged("shared/1"), tagged("top-secret/1")
		owner := f.connectAs(payroll)
		owner.commit(acquire(1, shared, secret), acquire(2, shared, secret))
		f.setPolicy(policy.Policy{Name: "app", Lock: []string{"shared/"}})
		c := f.connect(victim)

		waiter := sm.OwnedLease{Lease: sm.LeaseID{Session: owner.last.Session, Seq: 2}, Owner: owner.last.Owner}
		graph := c.ask(protocol.Query{WaitQueues: &protocol.WaitQueuesQuery{Requests: []sm.OwnedLease{waiter}}})
		f.equal("queues", len(graph.WaitQueues), 2)
		hidden := graph.WaitQueues[1].Waiters[0].Process
		f.equal("waiter on the hidden key", hidden, sm.Process{Client: hidden.Client})
		f.equal("its name is visible", strings.Contains(hidden.Client, "payroll"), false)

		try, mismatch := acquire(1, shared), acquire(2, shared)
		try.Wait = false
		mismatch.Claims[0].Mode = sm.Semaphore
		mismatch.Permits = 1
		mismatch.Capacity = 2
		events, _ := wire.WrapEvents(c.commit(try, mismatch, acquire(3, shared)))
		for name, response := range map[string]any{
			"key":    c.query(shared),
			"list":   c.ask(protocol.Query{List: &protocol.ListQuery{Limit: 10, MaxWaiters: 10}}),
			"graph":  graph,
			"events": events,
		} {
			data := string(marshal(response))
			f.equal(name+" has the shared key", strings.Contains(data, shared), true)
			f.equal(name+" has the hidden key", strings.Contains(data, "top-secret"), false)
		}
	})
}
