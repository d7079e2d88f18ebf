package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	sm "github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

var (
	noisy = transport.Identity{Client: "noisy"}
	quiet = transport.Identity{Client: "quiet"}

	keyQuery = protocol.Query{Key: &protocol.KeyQuery{Key: key(1, 0)}}
)

// setRate gives every tenant a policy with the given rate.
func (f *fixture) setRate(perSecond int) {
	f.setPolicy(policy.Policy{Name: policy.DefaultName, Lock: []string{""}, MaxRate: perSecond})
}

// exhaustExcess makes a tenant's next small request wait, unless its connection's allowance covers
// it.
func (f *fixture) exhaustExcess(self transport.Identity) {
	r, release := f.server.holdRates(fair.Tenant{Client: self.Client})
	defer release()
	for range 2 {
		r.excess.ReserveN(time.Now(), excessBurst)
	}
}

// startQueries starts n queries, and returns the number that have succeeded.
func (c *client) startQueries(ctx context.Context, n int, q protocol.Query) *atomic.Int32 {
	answered := new(atomic.Int32)
	for range n {
		go func() {
			if _, err := c.Query(ctx, 1, q); err == nil {
				answered.Add(1)
			}
		}()
	}
	synctest.Wait()
	return answered
}

// Neither a renewal nor a check waits for the reads of its own connection.
func TestServer_RenewalPassesOwnReads(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connectAs(noisy)
		fill(f.server.evaluating)
		answered := c.startQueries(f.Context(), wire.MaxQueries, keyQuery)
		c.commit()
		f.equal("checks", c.startQueries(f.Context(), 1, protocol.Query{Linearizable: true}).Load(), int32(1))
		f.equal("reads", answered.Load(), int32(0))
	})
}

func TestServer_RateDelaysReads(t *testing.T) {
	run(t, func(f *fixture) {
		f.setRate(10)
		c := f.connectAs(noisy)
		answered := c.startQueries(f.Context(), 100, keyQuery)
		time.Sleep(time.Second + time.Millisecond)
		f.equal("reads", answered.Load(), int32(20))
		f.equal("grants meanwhile", c.countGrants(1), 1)

		f.setRate(0)
		synctest.Wait()
		f.equal("reads without a rate", c.startQueries(f.Context(), 100, keyQuery).Load(), int32(100))
	})
}

func TestServer_RateIgnoresCanceledReads(t *testing.T) {
	run(t, func(f *fixture) {
		f.setRate(1)
		clients := []*client{f.connectAs(noisy), f.connectAs(noisy), f.connectAs(noisy)}
		for i := range 60 {
			ctx, cancel := context.WithTimeout(f.Context(), 250*time.Millisecond)
			defer cancel()
			clients[i%len(clients)].startQueries(ctx, 1, keyQuery)
			time.Sleep(100 * time.Millisecond)
		}
		time.Sleep(2 * time.Second)
		f.equal("reads after a pause", clients[0].startQueries(f.Context(), 1, keyQuery).Load(), int32(1))
	})
}

// countGrants requests n free keys in one batch, and returns how many are granted.
func (c *client) countGrants(n int) (granted int) {
	var commands []sm.Command
	for i := range n {
		seq := int(c.last.Number)*100 + i + 1
		commands = append(commands, acquire(seq, key(1, int(c.last.Session)*1000+seq)))
	}
	for _, e := range c.commit(commands...) {
		if _, ok := e.(sm.Granted); ok {
			granted++
		}
	}
	return granted
}

func TestServer_RateDeniesAcquires(t *testing.T) {
	run(t, func(f *fixture) {
		f.setRate(10)
		first := f.connectAs(noisy)
		f.equal("burst", first.countGrants(20), 10)
		first.Close()
		time.Sleep(time.Second / 2)
		f.equal("after reconnecting", f.connectAs(noisy).countGrants(20), 5)
		f.equal("another tenant", f.connectAs(quiet).countGrants(20), 10)
	})
}

func TestServer_RateIgnoresDroppedAcquires(t *testing.T) {
	run(t, func(f *fixture) {
		f.setRate(1000)
		f.equal("grants", f.connectAs(noisy).countGrants(1000), 1000)
	})
}

// Canceling a change frees no room while its entry is in progress.
func TestServer_DetachedChangesCountAgainstWindow(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connectAs(noisy)
		f.host.SetLag(time.Second)
		change := protocol.DetachedChange{Op: protocol.DetachedRelease, Key: longKey[1:]}
		for range wire.MaxAdmins {
			ctx, cancel := context.WithTimeout(f.Context(), time.Millisecond)
			_, _ = c.Admin(ctx, protocol.AdminRequest{Detached: &change})
			cancel()
		}
		time.Sleep(time.Minute)
		require.InDelta(f, minWindow/(wire.ItemBytes+len(change.Key)), f.host.Reads.Load(), 2)
	})
}

// slowLists takes a millisecond for each page.
type slowLists struct{ protocol.Replicas }

func (r slowLists) Query(ctx context.Context, group sm.GroupID, q protocol.Query) (protocol.Result, error) {
	if q.List != nil {
		time.Sleep(time.Millisecond)
	}
	return r.Replicas.Query(ctx, group, q)
}

func TestServer_LimitsTimeForLargeReads(t *testing.T) {
	run(t, func(f *fixture) {
		f.server.replicas = slowLists{f.host}
		c := f.connectAs(noisy)
		c.countGrants(protocol.MaxPageItems)
		answered := c.startQueries(f.Context(), wire.MaxQueries, firstPage)
		const elapsed = 200 * time.Millisecond
		time.Sleep(elapsed)
		allowed := readTimeBurst + time.Duration(float64(readTimeRate())*elapsed.Seconds())
		require.InDelta(f, allowed.Milliseconds(), answered.Load(), 2)
		other := f.connectAs(quiet).startQueries(f.Context(), 10, firstPage)
		time.Sleep(21 * time.Millisecond)
		f.equal("pages of another tenant", other.Load(), int32(10))
	})
}

// A peer that does not read has at most a frame and one result ahead of its next confirmation.
func TestServer_EvaluatesOnlyWhatItCanSend(t *testing.T) {
	run(t, func(f *fixture) {
		commands := largeBatch()
		f.connect(victim).commit(commands...)
		stream := f.raw(attacker)
		const reads = 100
		for id := range uint64(reads) {
			f.must(wire.Send(stream, wire.Request{Op: wire.OpQuery, Group: 1, ID: 1 + id, Query: firstPage}))
		}
		time.Sleep(10 * time.Second)
		if used, limit := f.server.buffered.Used(), reads*goroutineBytes+4*protocol.MaxBatchBytes; used > limit {
			f.Fatalf("server buffers %d bytes, want at most %d", used, limit)
		}
	})
}

// One tenant waits for a slot on several connections before another tenant does.
func TestServer_TenantsTakeTurns(t *testing.T) {
	large := func(c *client) { c.Propose(1, encodeBatch(c.next(largeBatch()...)), 0, nil) }
	for name, tc := range map[string]struct {
		slots   func(*Server) *fair.Semaphore
		request func(*client)
	}{
		"decoding":  {func(s *Server) *fair.Semaphore { return s.decoding }, large},
		"attaching": {func(s *Server) *fair.Semaphore { return s.attaching[0] }, func(c *client) { c.Attach(1) }},
		"evaluating": {
			func(s *Server) *fair.Semaphore { return s.evaluating },
			func(c *client) {
				go func() {
					_, err := c.Query(c.f.Context(), 1, keyQuery)
					c.add(err)
				}()
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				clients := []*client{f.connectAs(noisy), f.connectAs(noisy), f.connectAs(noisy), f.connectAs(quiet)}
				slots := tc.slots(f.server)
				fill(slots)
				for _, c := range clients {
					tc.request(c)
					synctest.Wait()
				}
				// The test has the last turn of the first round, and keeps the slot.
				go func() { _ = slots.Acquire(f.Context(), fair.Tenant{Client: "test"}) }()
				synctest.Wait()
				slots.Release()
				var served []bool
				for _, c := range clients {
					served = append(served, len(c.take()) > 0)
				}
				f.equal("served", served, []bool{true, false, false, true})
			})
		})
	}
}

// Each flood repeats its request as soon as it has the answer.
func TestServer_FloodIsSlowedDown(t *testing.T) {
	for name, request := range map[string]wire.Request{
		"checks":      {Op: wire.OpQuery},
		"admin":       {Op: wire.OpAdmin, Admin: &protocol.AdminRequest{Revoke: &sm.Revoke{Key: "k", Token: 1}}},
		"pings":       {Op: wire.OpPing},
		"unsupported": {Op: 99},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				stream, _ := f.hello(noisy, wire.Hello{})
				const requests = 2 * (2*allowanceBurst + excessBurst)
				start := time.Now()
				request.Group = 1
				for range requests {
					request.ID++
					f.must(wire.Send(stream, request))
					_, err := stream.Receive(netstream.MaxFrameBytes, nil)
					f.must(err)
				}
				if elapsed := time.Since(start); elapsed < requests/2*time.Second/excessPerSecond {
					f.Fatalf("%d requests took %v", requests, elapsed)
				}
			})
		})
	}
}

// A connection sends 50 requests in an election timeout. Unless its tenant paid for those, a few
// thousand such connections would keep all processors busy.
func TestServer_SumsSmallRequestsByName(t *testing.T) {
	for name, request := range map[string]wire.Request{
		"pings":         {Op: wire.OpPing, Group: 1},
		"checks":        {Op: wire.OpQuery, Group: 1},
		"cancellations": {Op: wire.OpCancel, Group: 1},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				stream, _ := f.hello(noisy, wire.Hello{})
				go drain(stream)
				send := func(n int, interval time.Duration) {
					for range n {
						request.ID++
						f.must(wire.Send(stream, request))
						time.Sleep(interval)
					}
				}
				// A connection that is being charged to its tenant stops reading while the tenant
				// is in debt.
				send(3*allowanceBurst, f.cluster.Config.ElectionTimeout/50)
				f.exhaustExcess(noisy)
				send(2, time.Microsecond)
				f.host.Proposals.Store(0)
				f.must(wire.Send(stream, wire.Request{Op: wire.OpPropose, Group: 1}))
				synctest.Wait()
				f.equal("requests read", f.host.Proposals.Load(), int64(0))
			})
		})
	}
}

// The reads of a process time out together, and its renewal follows their cancellations.
func TestServer_RenewalPassesCancellations(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connectAs(noisy)
		ctx, cancel := context.WithCancel(f.Context())
		c.startQueries(ctx, 2*allowanceBurst, watchFree)
		f.exhaustExcess(noisy)
		cancel()
		synctest.Wait()
		c.commit()
	})
}

// A client is denied between its handshake and add. Serve then closes a connection that
// was never registered.
func TestServer_RefusesClientThatIsDeniedBeforeAdd(t *testing.T) {
	run(t, func(f *fixture) {
		s := f.server
		c := newServerConn(s, noisy)
		f.setPolicy(policy.Policy{Name: noisy.Client, Deny: true})

		err := s.add(c)
		f.equal("refused as denied", errors.Is(err, errDenied), true)
		c.close(err)
	})
}

func TestServer_ProposesRenewalsTogether(t *testing.T) {
	run(t, func(f *fixture) {
		const period = 1 << 27 // the largest power of two within both delays
		first, second := f.connectAs(noisy), f.connectAs(noisy)
		time.Sleep(time.Until(time.Now().Truncate(period).Add(period)))
		first.ProposeWithin(1, encodeBatch(first.next()), 150*time.Millisecond)
		time.Sleep(period - 1)
		second.ProposeWithin(1, encodeBatch(second.next()), 200*time.Millisecond)
		f.equal("applied before", len(first.take())+len(second.take()), 0)
		time.Sleep(time.Nanosecond)
		f.equal("applied", len(first.take())+len(second.take()), 2)

		first.ProposeWithin(1, encodeBatch(first.next()), time.Hour)
		f.equal("a later batch passes", first.countGrants(1), 1)
	})
}

func TestServer_ShortLivedClientsDoNotWait(t *testing.T) {
	run(t, func(f *fixture) {
		f.setRate(1)
		f.exhaustExcess(noisy)
		start := time.Now()
		for range 200 {
			c := f.connectAs(noisy)
			c.commit(sm.CloseSession{})
			c.Close()
			synctest.Wait()
		}
		f.equal("delay", time.Since(start), time.Duration(0))
	})
}

func TestServer_WatchQuota(t *testing.T) {
	run(t, func(f *fixture) {
		f.server.watches = fair.NewQuota(8, "watches", "")
		f.allowConnections(100)
		ctx, cancel := context.WithCancel(f.Context())
		var wg sync.WaitGroup
		// watch starts 8 watches, and returns the errors of those that are refused.
		watch := func(self transport.Identity) []error {
			c := f.connectAs(self)
			for range 8 {
				wg.Go(func() {
					_, err := c.Query(ctx, 1, watchFree)
					c.add(err)
				})
			}
			var refusals []error
			for _, err := range c.take() {
				refusals = append(refusals, err.(error))
			}
			c.commit() // the connection is unharmed
			return refusals
		}
		for i, share := range []int{4, 2, 1, 1, 0} {
			refusals := watch(transport.Identity{Client: fmt.Sprint("app", i)})
			f.equal("accepted", 8-len(refusals), share)
			f.equal("other errors", slices.ContainsFunc(refusals, func(err error) bool { return !errors.Is(err, protocol.ErrOverQuota) }), false)
			f.contains(refusals[0], `4 for client "app0"`)
		}
		f.equal("accepted from an admin", 8-len(watch(transport.Identity{Client: "app0", Admin: true})), 1)
		f.equal("refused from a member", len(watch(transport.Identity{Node: 2})), 0)
		cancel()
		wg.Wait()
	})
}

func TestServer_QuotaHidesNamesFromClientWithPolicy(t *testing.T) {
	run(t, func(f *fixture) {
		f.setPolicy(policy.Policy{Name: quiet.Client})
		var refusal string
		for _, self := range []transport.Identity{noisy, quiet} {
			for refusal = ""; refusal == ""; {
				_, welcome := f.hello(self, wire.Hello{})
				refusal = welcome.Error
			}
		}
		f.contains(refusal, "4 for another tenant")
	})
}

func TestServer_AdminConnectsToFullMember(t *testing.T) {
	run(t, func(f *fixture) {
		var refusal string
		for i := 0; refusal == ""; i++ {
			_, welcome := f.hello(transport.Identity{Client: fmt.Sprint("app", i)}, wire.Hello{})
			refusal = welcome.Error
		}
		f.contains(refusal, "8 of 8 client connections")
		f.connectAs(transport.Identity{Client: adminName, Admin: true}).commit()
	})
}

func TestServer_TruncatesOwnBatches(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		local := NewServer(f.host, f.cluster.Config, f.server.limits, f.server.logger).Local(1)
		local.Propose(1, encodeBatch(c.next(largeBatch()...)), 0, f.must)
		events := c.take()[0].([]sm.Event)
		require.Positive(f, events[0].(sm.Applied).Dropped)
	})
}

func TestServer_LimitsBatchesWithoutEffect(t *testing.T) {
	for name, tc := range map[string]struct {
		leases   int
		commands []sm.Command
	}{
		"empty":            {},
		"unknown cancels":  {commands: []sm.Command{sm.Cancel{Seq: 1}}},
		"unknown releases": {commands: []sm.Command{sm.Release{Seq: 1}}},
		"one lease each":   {leases: 1},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				clients := []*client{f.connectAs(noisy), f.connectAs(noisy), f.connectAs(noisy)}
				for _, c := range clients {
					c.countGrants(tc.leases)
				}
				f.host.Proposals.Store(0)
				for range excessBatchesPerSecond {
					for _, c := range clients {
						c.Propose(1, encodeBatch(c.next(tc.commands...)), 0, nil)
					}
					time.Sleep(time.Second / excessBatchesPerSecond)
				}
				synctest.Wait() // the paused connections resume at this instant
				require.InEpsilon(f, excessBatchesBurst+excessBatchesPerSecond, f.host.Proposals.Load(), 0.05)
			})
		})
	}
}

// The tenant is far over its limit, and commit fails if a batch has to wait.
func TestServer_HolderIsNotChargedToTenant(t *testing.T) {
	run(t, func(f *fixture) {
		const leases = 50
		c := f.connect(victim)
		for _, r := range f.server.rates {
			for range 1000 {
				r.batches.ReserveN(time.Now(), excessBatchesBurst)
			}
		}
		for i := 1; i <= leases; i++ {
			c.commit(acquire(i, key(1, i)))
		}
		for i := 2; i <= leases; i++ {
			c.commit(sm.Release{Seq: sm.Seq(i)})
		}

		c.Close()
		conn, err := f.dial("app", 1, victim)
		f.must(err)
		c = &client{Conn: conn, f: f, last: c.last}
		go c.Run(c.sink, c.setCluster)
		c.Attach(1)
		c.take()
		for range 2 * renewalBurst { // the excess must not hold up the renewals below
			c.Propose(2, encodeBatch(c.next()), 0, nil)
		}
		for range 5 * renewalBurst {
			time.Sleep(f.cluster.Config.ElectionTimeout)
			c.commit()
		}
	})
}

func TestBatchAllowance_EndsWithRequests(t *testing.T) {
	var a batchAllowance
	const requests = 100
	for i := range token.Token(requests) {
		a.observe([]sm.Event{sm.Queued{Token: i + 1}})
	}
	for i := range token.Token(requests) {
		require.True(t, a.hasRequests())
		a.observe([]sm.Event{sm.Granted{Token: i + 1}, sm.Ended{}})
	}
	require.False(t, a.hasRequests())
	for range renewalBurst {
		require.True(t, a.take())
	}
	require.False(t, a.take())
}

func TestBatchAllowance_CoversOneOpen(t *testing.T) {
	var a batchAllowance
	a.addOpen()
	require.True(t, a.take())
	a.addOpen()
	require.False(t, a.take())
}
