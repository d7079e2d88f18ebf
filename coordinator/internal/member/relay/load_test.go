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

	"github.com/palisade-go/palisade/coordinator/internal/caller/router/remote"
	"github.com/palisade-go/palisade/coordinator/internal/member/fair"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/coordinator/internal/testing/fakehost"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	sm "github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

var (
	noisy = transport.Identity{Client: "noisy"}
	quiet = transport.Identity{Client: "quiet"}

	keyQuery = protocol.Query{Key: key(1, 0)}
)

// runThrottled is like run, on a member that has one processor and applies the entries of a light name.
func runThrottled(t *testing.T, test func(*fixture)) {
	run(t, func(f *fixture) {
		f.server.throttle = fair.NewThrottle(1)
		f.allowConnections(1000)
		ctx, cancel := context.WithCancel(f.Context())
		defer cancel()
		go func() {
			for ok := true; ok; ok = wait.Sleep(ctx, 50*time.Millisecond) {
				f.server.Applied(sm.Process{Client: quiet.Client}, 1)
			}
		}()
		test(f)
	})
}

// exhaust makes the next work of a name wait for a second.
func (f *fixture) exhaust(self transport.Identity, work fair.Work) {
	name := fair.Name{Client: self.Client, Member: sm.NodeID(self.Node)}
	f.server.throttle.Charge(name, work, time.Hour)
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

// Neither a renewal nor a probe waits for the reads of its own connection, wherever those wait.
func TestServer_RenewalPassesOwnReads(t *testing.T) {
	for name, block := range map[string]func(*fixture){
		"admission":  func(f *fixture) { f.exhaust(noisy, fair.Reads) },
		"results":    func(f *fixture) { f.exhaust(noisy, fair.Results) },
		"evaluation": func(f *fixture) { fill(f.server.evaluating) },
	} {
		t.Run(name, func(t *testing.T) {
			runThrottled(t, func(f *fixture) {
				c := f.connectAs(noisy)
				block(f)
				answered := c.startQueries(f.Context(), wire.MaxQueries, keyQuery)
				c.commit()
				f.equal("probes", c.startQueries(f.Context(), 1, protocol.Query{Linearizable: true}).Load(), int32(1))
				f.equal("reads", answered.Load(), int32(0))
			})
		})
	}
}

func TestServer_CancelsWaitingReads(t *testing.T) {
	runThrottled(t, func(f *fixture) {
		c := f.connectAs(noisy)
		f.exhaust(noisy, fair.Reads)
		ctx, cancel := context.WithCancel(f.Context())
		c.startQueries(ctx, 10, watchFree)
		cancel()
		f.wantIdle()
		answered := c.startQueries(f.Context(), 1, keyQuery)
		time.Sleep(time.Second + time.Microsecond)
		f.equal("reads", answered.Load(), int32(1))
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

// One name waits for a slot on several connections before another name does.
func TestServer_NamesTakeTurns(t *testing.T) {
	large := func(c *client) { c.Propose(1, encodeBatch(c.next(largeBatch()...)), 0, nil) }
	for name, tc := range map[string]struct {
		slots   func(*Server) *fair.Semaphore
		request func(*client)
	}{
		"decoding":  {func(s *Server) *fair.Semaphore { return s.decoding }, large},
		"attaching": {func(s *Server) *fair.Semaphore { return s.attaching[0] }, func(c *client) { c.Attach(1) }},
		"window": {
			func(s *Server) *fair.Semaphore { return s.windows[0][0].slots },
			func(c *client) { c.Propose(1, encodeBatch(c.next()), 0, nil) },
		},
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
				go func() { _ = slots.Acquire(f.Context(), fair.Name{Client: "test"}) }()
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
	ask := func(r wire.Request) func(*transport.Stream, uint64) error {
		return func(stream *transport.Stream, n uint64) error {
			r := r
			r.Group = 1
			r.ID = n
			if err := wire.Send(stream, r); err != nil {
				return err
			}
			_, err := stream.Receive(transport.MaxFrameBytes, nil)
			return err
		}
	}
	denied := &protocol.AdminRequest{Revoke: &sm.Revoke{Key: "k", Token: 1}}
	for name, tc := range map[string]struct {
		request func(*transport.Stream, uint64) error
		cost    time.Duration
	}{
		"reads":       {ask(wire.Request{Op: wire.OpQuery, Query: keyQuery}), readCost},
		"probes":      {ask(wire.Request{Op: wire.OpQuery}), probeCost},
		"admin":       {ask(wire.Request{Op: wire.OpAdmin, Admin: denied}), adminCost},
		"pings":       {ask(wire.Request{Op: wire.OpPing}), frameCost},
		"unsupported": {ask(wire.Request{Op: 99}), frameCost},
	} {
		t.Run(name, func(t *testing.T) {
			runThrottled(t, func(f *fixture) {
				stream, _ := f.hello(noisy, wire.Hello{})
				const requests = 2000
				start := time.Now()
				for n := range uint64(requests) {
					f.must(tc.request(stream, n+1))
				}
				// A processor would take longer than this. The name's share is much less.
				if elapsed := time.Since(start); elapsed < requests*tc.cost {
					f.Fatalf("%d requests took %v", requests, elapsed)
				}
			})
		})
	}
}

// A connection sends 50 requests in an election timeout. Unless its name paid for those, a few
// thousand such connections would keep all processors busy.
func TestServer_SumsSmallRequestsByName(t *testing.T) {
	for name, request := range map[string]wire.Request{
		"pings":         {Op: wire.OpPing, Group: 1},
		"probes":        {Op: wire.OpQuery, Group: 1},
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
				// A connection that is being charged to its name stops reading while the name is in debt.
				send(3*allowanceBurst, f.cluster.Config.ElectionTimeout/50)
				f.exhaust(noisy, fair.Excess)
				send(2, time.Microsecond)
				f.host.Proposals.Store(0)
				f.must(wire.Send(stream, wire.Request{Op: wire.OpPropose, Group: 1}))
				synctest.Wait()
				f.equal("requests read", f.host.Proposals.Load(), int64(0))
			})
		})
	}
}

// The reads of a throttled process time out together, and its renewal follows their cancellations.
func TestServer_RenewalPassesCancellationsOfOldReads(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connectAs(noisy)
		ctx, cancel := context.WithCancel(f.Context())
		c.startQueries(ctx, 2*allowanceBurst, watchFree)
		time.Sleep(f.cluster.Config.ElectionTimeout)
		f.exhaust(noisy, fair.Excess)
		cancel()
		synctest.Wait()
		c.commit()
	})
}

// wakingHost ends each call of WaitKey when wake is closed, although the key has not changed.
type wakingHost struct {
	*fakehost.Host
	wake chan struct{}
}

func (h wakingHost) WaitKey(context.Context, sm.GroupID, string, uint64) error {
	<-h.wake
	return nil
}

func TestServer_ThrottlesWatchWithUnchangedResult(t *testing.T) {
	runThrottled(t, func(f *fixture) {
		host := wakingHost{f.host, make(chan struct{})}
		f.server.replicas = host
		answered := f.connectAs(noisy).startQueries(f.Context(), 1, watchFree)
		f.exhaust(noisy, fair.Results)
		close(host.wake)
		synctest.Wait()
		f.equal("answers before the name has paid", answered.Load(), int32(0))
		time.Sleep(time.Second + time.Microsecond)
		f.equal("answers", answered.Load(), int32(1))
	})
}

// A process that is refused dials again for as long as it runs. It has no latency to protect.
func TestServer_RefusedNameThrottlesNobody(t *testing.T) {
	for name, refuse := range map[string]func(*fixture){
		"evicted": func(f *fixture) { f.evict(quiet.Client) },
		"quota":   func(f *fixture) { f.allowConnections(0) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				refuse(f)
				for range 2 {
					_, welcome := f.hello(quiet, wire.Hello{})
					f.equal("refused", welcome.Error != "", true)
					synctest.Wait()
				}
				f.exhaust(noisy, fair.Reads)
				account := f.server.throttle.Open(fair.Name{Client: noisy.Client})
				defer account.Close()
				f.equal("heavy name may read", account.TryCharge(fair.Reads, readCost), true)
			})
		})
	}
}

func (f *fixture) evict(name string) {
	var rules policy.Rules
	rules.Evictions.Names = []string{name}
	f.server.SetAccess(rules)
}

// A node becomes an evicted client between its handshake and add. Serve then closes a connection that
// was never registered.
func TestServer_RefusesNodeThatIsRemovedBeforeAdd(t *testing.T) {
	run(t, func(f *fixture) {
		const node = 2
		s := f.server
		f.evict(policy.RemovedName(node))
		c := newServerConn(s, transport.Identity{Node: node})
		defer c.account.Close()
		cluster := f.cluster.Config
		cluster.Removed = []sm.NodeID{node}
		s.SetCluster(cluster)

		err := s.add(c)
		f.equal("refused as evicted", errors.As(err, new(*protocol.EvictedError)), true)
		c.close(err)
	})
}

// A name is a second in debt. Its batches pass within half an election timeout, but not all at once.
func TestServer_ThrottleDelaysBatchOnlyBriefly(t *testing.T) {
	runThrottled(t, func(f *fixture) {
		const processes, batches = 40, 2
		var clients []*client
		for range processes {
			clients = append(clients, f.connectAs(noisy))
		}
		f.exhaust(noisy, fair.Proposals)
		f.host.Proposals.Store(0)
		for _, c := range clients {
			for range batches {
				c.Propose(1, encodeBatch(c.next()), 0, nil)
			}
		}
		proposedAfter := func(d time.Duration) int64 {
			time.Sleep(d)
			synctest.Wait()
			return f.host.Proposals.Load()
		}
		eighth := f.cluster.Config.ElectionTimeout / 8
		f.equal("batches before a quarter of an election timeout", proposedAfter(2*eighth-time.Microsecond), int64(0))
		passed := proposedAfter(eighth)
		f.equal("some but not all pass next", 0 < passed && passed < processes*batches, true)
		f.equal("batches after half an election timeout", proposedAfter(eighth+time.Microsecond), int64(processes*batches))
	})
}

func TestServer_ThrottlesProposals(t *testing.T) {
	runThrottled(t, func(f *fixture) {
		member := transport.Identity{Node: 2}
		busy, idle, other, node := f.connectAs(noisy), f.connectAs(noisy), f.connectAs(quiet), f.connectAs(member)
		time.Sleep(time.Second)
		busy.commit()
		f.exhaust(noisy, fair.Proposals)
		f.exhaust(member, fair.Proposals)
		f.host.Proposals.Store(0)
		first, second := encodeBatch(busy.next(acquire(1, key(1, 0)))), encodeBatch(busy.next())
		for _, batch := range [][]byte{first, second, first, second} {
			busy.Propose(1, batch, 0, nil)
		}
		f.equal("batches", len(busy.take()), 0)

		idle.commit() // a renewal after a pause
		for range 2 {
			other.commit()
			node.commit()
		}
		f.equal("proposals of the others", f.host.Proposals.Swap(0), int64(5))

		time.Sleep(2 * time.Second)
		f.equal("batches applied in order", len(busy.take()), 2)
		f.equal("proposals without the copies", f.host.Proposals.Load(), int64(2))
	})
}

func TestServer_ThrottlesOnlyReconnects(t *testing.T) {
	runThrottled(t, func(f *fixture) {
		const conns = 100
		// connectAll returns how long the connections took to open. It closes them after lifetime.
		connectAll := func(lifetime time.Duration) time.Duration {
			start := time.Now()
			var opened []*remote.Conn
			for range conns {
				conn, err := f.dial(noisy.Client, 1, wire.Secret{})
				f.must(err)
				opened = append(opened, conn)
			}
			elapsed := time.Since(start)
			time.Sleep(lifetime)
			for _, conn := range opened {
				conn.Close()
			}
			synctest.Wait()
			return elapsed
		}
		f.equal("first connections", connectAll(shortLived), time.Duration(0))
		f.equal("after long-lived connections", connectAll(0), time.Duration(0))
		f.equal("slowed down after short-lived connections", connectAll(0) > conns*handshakeCost, true)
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
		f.server.SetAccess(policy.Rules{Policies: []policy.Policy{{Name: quiet.Client}}})
		var refusal string
		for _, self := range []transport.Identity{noisy, quiet} {
			for refusal = ""; refusal == ""; {
				_, welcome := f.hello(self, wire.Hello{})
				refusal = welcome.Error
			}
		}
		f.contains(refusal, "4 for another name")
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
