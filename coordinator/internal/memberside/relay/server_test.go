package relay

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	sm "github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// The victim opens session 1, and the attacker session 2.
var victim, attacker = wire.Secret{1}, wire.Secret{2}

func proposal(session sm.SessionID, secret wire.Secret, commands ...sm.Command) []byte {
	return marshal(wire.Request{Op: wire.OpPropose, Group: 1, Batch: encodeBatch(sm.Batch{Session: session, Owner: secret.Owner(), Number: 9, Commands: commands})})
}

func timedAcquire(ttl, maxHold time.Duration) sm.Acquire {
	a := acquire(1, key(1, 0))
	a.TTL, a.MaxHold = ttl, maxHold
	return a
}

func optionsProposal(o sm.Options) []byte {
	a := acquire(1, key(1, 0))
	a.Options = o
	return proposal(2, attacker, a)
}

func queryFrame(q protocol.Query) []byte {
	return marshal(wire.Request{Op: wire.OpQuery, Group: 1, ID: 1, Query: q})
}

func revokeFrame(key, reason string) []byte {
	return marshal(wire.Request{Op: wire.OpAdmin, Group: 1, ID: 1, Admin: &protocol.AdminRequest{Revoke: &sm.Revoke{Key: key, Token: 1, Revocation: sm.Revocation{Reason: reason}}}})
}

var longKey = strings.Repeat("k", sm.MaxKeyBytes+1)

var badRequests = map[string]struct {
	frame []byte
	log   string
}{
	"empty":           {nil, "protocol violation"},
	"not_cbor":        {[]byte{0xff}, "protocol violation"},
	"huge_length":     {[]byte("\xa1\x05\x5b\x00\xff\xff\xff\xff\xff\xff\xff"), "protocol violation"},
	"two_requests":    {marshal(wire.Request{Op: wire.OpDetach, Group: 1}, wire.Request{Op: wire.OpDetach, Group: 1}), "protocol violation"},
	"oversized":       {marshal(wire.Request{Op: wire.OpDetach, Group: 1, Batch: make([]byte, wire.MaxRequestBytes)}), ""},
	"unknown_op":      {marshal(wire.Request{Op: 99, Group: 1}), "upgrade the member"},
	"unknown_field":   {marshal(map[int]any{1: wire.OpPropose, 2: 1, 99: true}), "upgrade the member"},
	"no_op":           {marshal(wire.Request{Group: 1}), "unknown request type 0"},
	"group_zero":      {marshal(wire.Request{Op: wire.OpAttach}), "unknown group 0"},
	"group_too_high":  {marshal(wire.Request{Op: wire.OpPropose, Group: 3}), "unknown group 3"},
	"no_read_id":      {marshal(wire.Request{Op: wire.OpQuery, Group: 1}), "invalid read ID"},
	"long_key":        {queryFrame(protocol.Query{Key: &protocol.KeyQuery{Key: longKey}}), "too large"},
	"long_prefix":     {queryFrame(protocol.Query{List: &protocol.ListQuery{Prefix: longKey, Limit: 1}}), "too large"},
	"two_operations":  {queryFrame(protocol.Query{Key: watchFree.Key, List: firstPage.List}), "malformed"},
	"negative_limit":  {queryFrame(protocol.Query{List: &protocol.ListQuery{Limit: -1}}), "malformed"},
	"long_list":       {queryFrame(protocol.Query{List: &protocol.ListQuery{Limit: protocol.MaxPageItems + 1}}), "too large"},
	"many_queues":     {queryFrame(protocol.Query{WaitQueues: &protocol.WaitQueuesQuery{Requests: make([]sm.OwnedLease, protocol.MaxWaitQueues+1)}}), "exceeded max number of elements"},
	"long_revoke_key": {revokeFrame(longKey, "r"), "too large"},
	"long_reason":     {revokeFrame("k", strings.Repeat("r", sm.MaxReasonBytes+1)), "too large"},
	"control_reason":  {revokeFrame("k", "\x1b[2J"), "malformed"},
	"drop":            {proposal(2, attacker, sm.Drop{}), "not allowed"},
	"revoke":          {proposal(2, attacker, sm.Revoke{Key: "k", Token: 1}), "not allowed"},
	"advance_timer":   {proposal(2, attacker, sm.AdvanceTimer{}), "not allowed"},
	"long_lock_delay": {optionsProposal(sm.Options{LockDelay: protocoltest.MaxTTL}), "out of range"},
	"malformed_batch": {marshal(wire.Request{Op: wire.OpPropose, Group: 1, Batch: []byte{0}}), "malformed"},
	"not_canonical":   {marshal(wire.Request{Op: wire.OpPropose, Group: 1, Batch: paddedBatch()}), "not in canonical form"},
	"raise_counter":   {marshal(wire.Request{Op: wire.OpPropose, Group: 1, Batch: encodeBatch(sm.Batch{Session: 2, Owner: attacker.Owner(), Number: 9, RaiseCounter: 1})}), "not allowed"},
	"control_batch":   {proposal(0, attacker), "control batch"},
	"other_owner":     {proposal(1, victim, sm.CloseSession{}), "another owner"},
	"expire":          {proposal(2, attacker, sm.Expire{Session: 1, LastBatch: 1, TTL: time.Minute}), "not allowed"},
	"expire_max_hold": {proposal(2, attacker, sm.ExpireMaxHold{}), "not allowed"},
	"open_session":    {proposal(2, attacker, protocol.MemberSession(sm.Owner{1}, 1)), "not allowed"},
	"upgrade":         {proposal(2, attacker, sm.Release{Seq: 1}, sm.Upgrade{Version: 99}), "not allowed"},
	"set_catalog":     {proposal(2, attacker, sm.SetCatalog{Version: 2}), "not allowed"},
	"empty_admin":     {marshal(wire.Request{Op: wire.OpAdmin, Group: 1, ID: 1}), "malformed"},
	"short_ttl":       {proposal(2, attacker, timedAcquire(protocol.MinTTL(protocol.MinElectionTimeout)-1, 0)), "out of range"},
	"long_ttl":        {proposal(2, attacker, timedAcquire(protocoltest.MaxTTL+1, 0)), "out of range"},
	"short_max_hold":  {proposal(2, attacker, timedAcquire(time.Minute, 1)), "out of range"},
	"other_group":     {proposal(2, attacker, acquire(1, key(1, 0), key(2, 1))), "does not belong to group 1"},
}

// paddedBatch returns a valid batch whose first number takes two bytes instead of one.
func paddedBatch() []byte {
	const uint8Code = 0xcc
	return append([]byte{uint8Code}, encodeBatch(sm.Batch{Session: 2, Owner: attacker.Owner(), Number: 9})...)
}

func TestServer_BadRequestClosesOnlyItsConnection(t *testing.T) {
	for name, tc := range badRequests {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				good, bad := f.connect(victim), f.rawSession(attacker)
				_ = bad.Send(tc.frame) // fails if the server disconnects before it has read all
				f.contains(&f.log, tc.log)
				f.equal("connections", f.connections(), 1)
				f.equal("proposals", f.host.Proposals.Load(), int64(2))
				good.commit()
			})
		})
	}
}

// FuzzServer checks that no sequence of requests affects another client's session or
// leaks resources.
func FuzzServer(f *testing.F) {
	for _, tc := range badRequests {
		f.Add(tc.frame[:min(len(tc.frame), 1024)])
	}
	for op := wire.OpAttach; op <= wire.OpCancel; op++ {
		r := wire.Request{Op: op, Group: 1, ID: 1, Query: protocol.Query{Linearizable: true, Key: &protocol.KeyQuery{Key: key(1, 0), MaxWaiters: -1}}}
		f.Add(append(proposal(2, attacker, acquire(1, key(1, 0))), marshal(r, r)...))
	}
	for _, r := range []protocol.AdminRequest{{}, {Stale: true}, testutil.Filled[protocol.AdminRequest]()} {
		f.Add(marshal(wire.Request{Op: wire.OpAdmin, Group: 1, ID: 1, Admin: &r}, wire.Request{Op: wire.OpCancel, Group: 1, ID: 1}))
	}
	f.Add(proposal(1, attacker, sm.Release{Seq: 1})) // the victim's session
	f.Fuzz(func(t *testing.T, data []byte) {
		run(t, func(f *fixture) {
			good, bad := f.connect(victim), f.rawSession(attacker)
			good.commit(acquire(1, key(1, 0)))
			for len(data) > 0 {
				rest, _ := cbor.UnmarshalFirst(data, new(cbor.RawMessage)) // nil if malformed
				_ = bad.Send(data[:len(data)-len(rest)])
				data = rest
			}
			for _, events := range good.take() {
				f.equal("victim's events", events, []sm.Event{sm.Contended{Lease: sm.LeaseID{Session: 1, Seq: 1}}})
			}
			f.equal("admin request accepted", f.host.LastChange.Load() != nil, false)
			f.equal("holder", good.query(key(1, 0)).Key.Holders[0].Lease, sm.LeaseID{Session: 1, Seq: 1})
			good.commit()
		})
	})
}

// Members can have different election timeouts during a rolling restart. A client
// validates TTLs against the one that it learned first.
func TestServer_AcceptsTTLOfShorterElectionTimeout(t *testing.T) {
	run(t, func(f *fixture) {
		ttl := protocol.MinTTL(protocol.MinElectionTimeout)
		f.connect(victim).commit(timedAcquire(ttl, ttl))
	})
}

func TestServer_BadHello(t *testing.T) {
	for name, tc := range map[string]struct {
		client string
		hello  any
		log    string
	}{
		"malformed": {"app", "hello", "protocol violation"},
		"instance":  {"app", wire.Hello{Instance: "a\nb"}, "instance name"},
		"long_name": {strings.Repeat("a", sm.MaxNameBytes+1), wire.Hello{}, "client name"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				_, welcome := f.hello(transport.Identity{Client: tc.client}, tc.hello)
				f.contains(welcome.Error, tc.log)
				f.contains(&f.log, tc.log)
				f.equal("connections", f.connections(), 0)
			})
		})
	}
}

func TestServer_ConnectionLimits(t *testing.T) {
	run(t, func(f *fixture) {
		var last *remote.Conn
		for i, share := range []int{4, 2, 1, 1, 0} {
			name := string(rune('a' + i))
			var err error
			for range share {
				last, err = f.dial(name, 1, wire.Secret{})
				f.must(err)
			}
			_, err = f.dial(name, 1, wire.Secret{})
			f.contains(err, "raise ClientLimits.MaxConnections")
		}
		member := f.endpoint(transport.Identity{Node: 2})
		_, err := remote.Dial(f.Context(), member, protocoltest.Address(1), wire.Secret{}, "")
		f.must(err)
		last.Close()
		synctest.Wait()
		f.connect(victim)
		f.server.Stop()
		_, err = f.dial("app", 1, wire.Secret{})
		f.contains(err, errStopped.Error())
	})
}

func TestServer_OpensSessionWithClientLimits(t *testing.T) {
	run(t, func(f *fixture) {
		owner, client := victim.Owner(), sm.Process{Client: "app", Instance: "pod"}
		for _, want := range []sm.OpenSession{
			{Owner: owner, Process: client, MaxSessions: 4, MaxBytes: 1 << 29},
			{Owner: owner, Process: sm.Process{Node: 2}, MaxSessions: 4096, MaxBytes: 1 << 29},
		} {
			entry := f.server.openBatch(owner, want.Process)
			f.equal("entry", entry, protocol.OpenBatch(want))
		}
	})
}

// The attacker sends requests without reading, to a member that completes no
// proposal or linearizable read.
func TestServer_FloodIsBounded(t *testing.T) {
	const requests = 40_000
	for name, r := range map[string]wire.Request{
		"attach":        {Op: wire.OpAttach},
		"propose":       {Op: wire.OpPropose},
		"query":         {Op: wire.OpQuery, Query: protocol.Query{Key: &protocol.KeyQuery{Key: key(1, 0)}}},
		"blocked_query": {Op: wire.OpQuery, Query: protocol.Query{Linearizable: true}},
		"list":          {Op: wire.OpQuery, Query: firstPage},
		"admin":         {Op: wire.OpAdmin, Admin: &protocol.AdminRequest{}},
		"detach":        {Op: wire.OpDetach},
		"cancel":        {Op: wire.OpCancel},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				good, bad := f.connect(victim), f.raw(attacker)
				good.commit(acquire(1, key(1, 0)))
				f.host.SetLag(time.Second)
				var stop, done atomic.Bool
				go func() {
					for r.Group, r.ID = 1, 1; r.ID < requests && !stop.Load() && wire.Send(bad, r) == nil; r.ID++ {
					}
					done.Store(true)
				}()
				synctest.Wait()
				f.equal("slowed down", done.Load(), false)
				if bytes, n := f.server.buffered.Used(), f.host.Proposals.Load()-2; bytes > 4<<20 || n > wire.MaxProposals {
					f.Fatalf("server has %d bytes and %d proposals in progress", bytes, n)
				}
				if answered := !slices.Contains([]wire.Op{wire.OpPropose, wire.OpDetach, wire.OpCancel}, r.Op); answered {
					time.Sleep(10 * time.Second) // enough for limitExcess to let all requests pass
					f.equal("paused", done.Load(), false)
				}
				f.host.SetLag(0)
				good.commit()
				good.query(key(1, 0))

				stop.Store(true)
				go drain(bad)
				time.Sleep(requests * time.Second / excessPerSecond) // for those in the socket
				time.Sleep(time.Minute)                              // for the proposal that was lost
				f.wantIdle()
				f.equal("resumed", done.Load(), true)
				f.equal("connections", f.connections(), 2)
			})
		})
	}
}

// Neither timeouts nor new connections let a tenant lengthen the apply backlog.
func TestServer_AcquiresWaitForLaggingReplica(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		f.host.SetLag(time.Minute)
		s := f.raw(attacker)
		f.must(s.Send(proposal(2, attacker, largeBatch()...)))
		time.Sleep(10 * time.Second)
		s.Close()

		c.RequestCredit(1, func(credit protocol.Credit) { c.add(credit) })
		f.equal("credits", len(c.take()), 0)
		time.Sleep(time.Minute)
		f.equal("credits after the replica has caught up", len(c.take()), 1)
	})
}

func TestServer_ReleasePassesFullWindow(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		f.host.SetLag(time.Second)
		c.Propose(1, encodeBatch(c.next(largeBatch()...)), 0, nil)
		synctest.Wait()
		f.host.SetLag(0)
		_, dropped := c.commitOnce(sm.Release{Seq: 1}, acquire(2, key(1, 0)))
		f.equal("dropped commands", dropped, 1)
	})
}

func TestServer_DisconnectsClientThatStopsReading(t *testing.T) {
	for cause, limit := range map[string]int{"not reading its events": maxBufferedBytes, "buffers are full": 1 << 20} {
		t.Run(cause, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.server.buffered = fair.NewBudget(limit, fair.EvictLargest)
				good, slow := f.connect(victim), f.connect(attacker)
				slow.commit(acquire(1, key(1, 0)))
				f.must(wire.Send(f.raw(attacker), wire.Request{Op: wire.OpAttach, Group: 1}))
				for i := range 2 * maxEventBytes / wire.ItemBytes {
					if i%100 == 0 {
						good.commit()
					}
					f.cluster.Apply(1, slow.next())
				}
				f.contains(&f.log, cause)
				f.equal("connections", f.connections(), 1)
				f.equal("lease survives", good.query(key(1, 0)).Found, true)
				f.wantIdle()
			})
		})
	}
}

// Otherwise one client's large reads would make all other clients fail over.
func TestServer_CheckDoesNotWaitForOtherReads(t *testing.T) {
	run(t, func(f *fixture) {
		fill(f.server.evaluating)
		f.equal("index", f.connect(victim).ask(protocol.Query{}).Index, sm.Index(1))
	})
}

// hookedHost calls hook before Subscribe returns.
type hookedHost struct {
	*protocoltest.Host
	hook func()
}

func (h hookedHost) Subscribe(group sm.GroupID, owner sm.Owner, sink protocol.Sink) func() {
	defer h.hook()
	return h.Host.Subscribe(group, owner, sink)
}

// An attach can still be in transit on a connection that the process has abandoned.
// The connection that stays open must be the one that has the subscription.
func TestServer_ConcurrentAttachesOfOneOwner(t *testing.T) {
	run(t, func(f *fixture) {
		var calls atomic.Int32
		f.server.replicas = hookedHost{f.host, func() {
			if calls.Add(1) == 1 {
				time.Sleep(time.Second)
			}
		}}
		for range 2 {
			f.must(wire.Send(f.raw(victim), wire.Request{Op: wire.OpAttach, Group: 1}))
			synctest.Wait()
		}
		time.Sleep(2 * time.Second)
		f.equal("connections", f.connections(), 1)
		f.equal("subscriptions", f.host.Subscribers(), 1)
	})
}

// firstPage lists the first keys of a group, with as many waiters as possible.
var firstPage = protocol.Query{List: &protocol.ListQuery{Limit: protocol.MaxPageItems, MaxWaiters: sm.MaxListedWaiters}}

// One request can hold or wait for many keys, so a small state can have a very large description.
func TestServer_PageIsBounded(t *testing.T) {
	run(t, func(f *fixture) {
		var keys []string
		for i := range 32 {
			keys = append(keys, key(1, i))
		}
		const holders, waiters = protocol.MaxPageItems / 8, protocol.MaxPageItems / 8
		var commands []sm.Command
		for i := range holders {
			a := acquire(1+i, keys...)
			for i := range a.Claims {
				a.Claims[i].Mode = sm.Shared
			}
			commands = append(commands, a)
		}
		for i := range waiters {
			commands = append(commands, acquire(1+holders+i, keys...))
		}
		c := f.connect(attacker)
		c.commit(commands...)

		result, err := c.Query(f.Context(), 1, firstPage)
		f.must(err)
		f.equal("keys in the page", len(result.Page), protocol.MaxPageItems/(holders+waiters))
		f.equal("more", result.More, true)
		for _, k := range result.Page {
			f.equal("holders", len(k.Holders), holders)
			f.equal("waiters", len(k.Queue), waiters)
			f.equal("claims of a waiter", len(k.Queue[0].Claims), 0)
		}
	})
}

func TestServer_OnlyNodesAndAdminsChangeMembership(t *testing.T) {
	run(t, func(f *fixture) {
		for by, peer := range map[string]transport.Identity{"": {Client: "app"}, `admin "ops"`: {Client: "ops", Admin: true}, "node 2": {Node: 2}} {
			conn, err := remote.Dial(f.Context(), f.endpoint(peer), protocoltest.Address(1), wire.Secret{}, "")
			f.must(err)
			go conn.Run(nil, nil)
			result, err := conn.Admin(f.Context(), protocol.AdminRequest{Change: catalog.Change{Op: catalog.OpRemove, Node: 3, By: "forged"}})
			f.must(err)
			change := f.host.LastChange.Swap(nil)
			f.equal("refused", change == nil, by == "")
			if change == nil {
				f.equal("reason", result.Refused.Reason, catalog.ErrPermissionDenied)
				f.contains(&f.log, "membership change denied")
			} else {
				f.equal("change", change.Change, catalog.Change{Op: catalog.OpRemove, Node: 3, By: by})
			}
		}
	})
}

func TestServer_OnlyNodesAndAdminsRevoke(t *testing.T) {
	run(t, func(f *fixture) {
		for by, peer := range map[string]transport.Identity{"": {Client: "app"}, "client ops/pod": {Client: "ops", Admin: true}, "pod": {Node: 2}} {
			conn, err := remote.Dial(f.Context(), f.endpoint(peer), protocoltest.Address(1), wire.Secret{}, "pod")
			f.must(err)
			go conn.Run(nil, nil)
			result, err := conn.Admin(f.Context(), testutil.Filled[protocol.AdminRequest]())
			f.must(err)
			got := f.host.LastChange.Swap(nil)
			f.equal("refused", got == nil, by == "")
			if got == nil {
				f.equal("reason", result.Refused.Reason, catalog.ErrPermissionDenied)
				f.contains(&f.log, "revocation denied")
			} else {
				f.equal("request", *got, protocol.AdminRequest{Revoke: &sm.Revoke{Key: "s", Token: 1, Revocation: sm.Revocation{By: by, Reason: "s"}, EndDelay: true}})
			}
		}
	})
}

func TestServer_DetachesOnlyOwnLeases(t *testing.T) {
	run(t, func(f *fixture) {
		forged := protocol.DetachedChange{Op: protocol.DetachedCreate, Duration: time.Hour, Owner: sm.Owner{1}}
		_, err := f.connect(victim).Admin(f.Context(), protocol.AdminRequest{Detached: &forged})
		f.must(err)
		f.equal("owner", f.host.LastChange.Load().Detached.Owner, victim.Owner())
	})
}

// watchFree waits for the first holder of a key.
var watchFree = protocol.Query{Key: &protocol.KeyQuery{Key: key(1, 0), Unchanged: protocol.Key{}.Digest()}}

func TestServer_WatchesAreBoundedSeparately(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		var changed, refused atomic.Int32
		watch := func(n int) {
			for range n {
				go func() {
					if result, err := c.Query(f.Context(), 1, watchFree); err != nil {
						refused.Add(1)
					} else if result.Found {
						changed.Add(1)
					}
				}()
			}
			synctest.Wait()
		}
		watch(protocol.MaxWatches)
		c.query(key(1, 0))
		const otherReads = wire.MaxQueries + wire.MaxAdmins + 4
		watch(otherReads + 1)
		f.equal("refused", refused.Load(), int32(1))
		c.commit(acquire(1, key(1, 0)))
		f.equal("changed", changed.Load(), int32(protocol.MaxWatches+otherReads))
		f.wantIdle()
	})
}

// replacedHost switches to an empty replica during WaitKey.
type replacedHost struct{ *protocoltest.Host }

func (h *replacedHost) WaitKey(context.Context, sm.GroupID, string, uint64) error {
	h.Host = protocoltest.NewCluster(1).Hosts[1]
	return nil
}

func TestServer_ReplacedReplicaDoesNotAnswerWithOlderState(t *testing.T) {
	run(t, func(f *fixture) {
		f.server.replicas = &replacedHost{f.host}
		_, err := f.connect(victim).Query(f.Context(), 1, watchFree)
		f.contains(err, errBehind.Error())
	})
}

func TestServer_DescriptionsAreBatchedButNotStale(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		f.host.SetLag(time.Second)
		var wg sync.WaitGroup
		for range 50 {
			index := f.cluster.Apply(1, c.next())
			wg.Go(func() {
				if result, err := c.Admin(f.Context(), protocol.AdminRequest{}); err != nil || result.Status.Version < uint64(index) {
					f.Errorf("Admin = version %d, %v; want at least version %d", result.Status.Version, err, index)
				}
			})
			time.Sleep(describeInterval / 25)
		}
		wg.Wait()
		f.equal("descriptions", f.host.Reads.Load(), int64(3))
	})
}

// stallingHost blocks the writers of all connections, from when stalled is set until resume is
// closed.
type stallingHost struct {
	*protocoltest.Host
	stalled atomic.Bool
	resume  chan struct{}
}

func (h *stallingHost) Accepting() error {
	if h.stalled.Load() {
		<-h.resume
	}
	return nil
}

func TestServer_PushesLatestCluster(t *testing.T) {
	run(t, func(f *fixture) {
		host := &stallingHost{Host: f.host, resume: make(chan struct{})}
		f.server.replicas = host
		c, cluster := f.connect(victim), f.cluster.Config
		host.stalled.Store(true)
		go func() { _, _ = c.Query(f.Context(), 1, protocol.Query{}) }()
		synctest.Wait()
		for range 100 {
			cluster.Version++
			cluster.Recovering = !cluster.Recovering
			f.server.SetCluster(cluster)
		}
		synctest.Wait()
		close(host.resume)
		f.equal("pushes", c.take(), []any{cluster})
		cluster.Version++
		f.server.SetCluster(cluster)
		f.equal("pushes for a new version alone", len(c.take()), 0)
		cluster.Recovering = true
		f.server.SetCluster(cluster)
		f.equal("next push", c.take(), []any{cluster})
		f.equal("welcome", f.connect(attacker).Cluster, cluster)
	})
}

func TestServer_PacesDescriptionsForClients(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		f.server.noticeLimit.ReserveN(time.Now(), noticesPerSecond) // as if other clients came first
		cluster := f.cluster.Config
		for range 3 {
			cluster.Version++
			cluster.Recovering = !cluster.Recovering
			f.server.SetCluster(cluster)
			f.equal("descriptions at once", len(c.take()), 0)
		}
		time.Sleep(time.Second)
		f.equal("descriptions", c.take(), []any{cluster})
	})
}

func TestServer_PacesLeadersOfUnusedGroups(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		f.server.noticeLimit.ReserveN(time.Now(), noticesPerSecond)
		c.Attach(2)
		f.equal("state and first report", len(c.take()), 2)
		c.Detach(1)
		synctest.Wait()
		f.cluster.SetLeader(0)
		f.cluster.SetLeader(2)
		f.equal("reports at once", len(c.take()), 0)
		time.Sleep(time.Second)
		f.equal("reports of group 2", c.take(), []any{protocol.LeaderInfo{Leader: 2, Term: 3}})
	})
}

func TestServer_TellsIdleHolderWhenItsRenewalFails(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		for range 60 { // a minute's worth of other clients
			f.server.noticeLimit.ReserveN(time.Now(), noticesPerSecond)
		}
		c.commit(acquire(1, key(1, 0)))
		f.cluster.SetLeader(2)
		f.equal("changes after a call", len(c.take()), 1)

		c.commit()
		f.cluster.SetLeader(0)
		cluster := f.cluster.Config
		cluster.Recovering = true
		f.server.SetCluster(cluster)
		f.equal("changes after a renewal", len(c.take()), 0)

		f.host.SetLag(time.Hour)
		c.Propose(1, encodeBatch(c.next()), 0, nil)
		time.Sleep(protocol.ResponseTimeout(cluster.ElectionTimeout))
		f.equal("changes", c.take(), []any{cluster, protocol.LeaderInfo{Term: 3}})
	})
}

// A later version could add a condition to a revocation. Ignoring it would revoke the wrong lease.
func TestServer_RefusesUnsupportedRequestAndKeepsConnection(t *testing.T) {
	run(t, func(f *fixture) {
		stream, _ := f.hello(transport.Identity{Client: "ops", Admin: true}, wire.Hello{})
		ask := func(request map[int]any) wire.Response {
			request[2] = 1 // Group
			request[3] = 7 // ID
			f.must(wire.Send(stream, request))
			frame, err := stream.Receive(netstream.MaxFrameBytes, nil)
			f.must(err)
			var response wire.Response
			f.must(wire.Decode(frame, &response))
			f.equal("ID", response.ID, uint64(7))
			return response
		}
		revoke := map[int]any{1: "key"}
		revokeRequest := map[int]any{1: wire.OpAdmin, 6: map[int]any{2: revoke}}
		revoke[99] = "condition"
		for _, request := range []map[int]any{
			{1: 99},
			{1: wire.OpQuery, 4: map[int]any{99: true}},
			{1: wire.OpAdmin, 6: map[int]any{99: true}},
			revokeRequest,
		} {
			f.equal("error", ask(request).Error, wire.ErrUnsupported.Error())
		}
		f.equal("revoked", f.host.LastChange.Load() != nil, false)
		delete(revoke, 99)
		f.equal("error", ask(revokeRequest).Error, "")
		f.equal("revoked", f.host.LastChange.Load() != nil, true)
	})
}

// A client may dial a member both as a seed and by its address, and a connection that it has
// abandoned takes seconds to end.
func TestServer_CountsEachClientOnce(t *testing.T) {
	run(t, func(f *fixture) {
		first := f.raw(wire.Secret{1})
		second := f.raw(wire.Secret{1})
		f.raw(wire.Secret{2})
		f.equal("clients", f.server.Clients(), 2)
		first.Close()
		synctest.Wait()
		f.equal("clients", f.server.Clients(), 2)
		second.Close()
		synctest.Wait()
		f.equal("clients", f.server.Clients(), 1)
	})
}
