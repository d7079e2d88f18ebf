package clustersim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

const faultyName = "faulty" // the faulty client's name and address

// faultyClient uses the relay protocol directly, and sends requests that package coordinator
// never would. The member must refuse each of them. The other checks of the run show that no
// other process is harmed.
//
// Faults apply to the members that it uses, so a missing response is never a violation.
type faultyClient struct {
	r      *run
	rng    *rand.Rand
	name   string // faultyName if empty
	secret wire.Secret
	seq    uint64 // of the last request and batch

	addresses []string // of the members
	clusters  map[catalog.ClusterID]*clusterHistory
}

// clusterHistory is what the faulty client has seen of one cluster.
type clusterHistory struct {
	generation uint64
	indexes    map[statemachine.GroupID]statemachine.Index // the highest in any result
	quorumAt   time.Time                                   // start of the last successful linearizable read
}

// misuse is a kind of request that a member must refuse.
type misuse struct {
	name string
	// try makes the request, and reports whether the member has certainly accepted it.
	try func(*faultyConn) (accepted bool)
}

var misuses = []misuse{
	{"no session", inBatch(func(_ *faultyConn, b *statemachine.Batch) { b.Session = 0 })},
	{"another owner", inBatch(func(c *faultyConn, b *statemachine.Batch) { b.Owner[c.rng.IntN(len(b.Owner))]++ })},
	{"raised counter", inBatch(func(_ *faultyConn, b *statemachine.Batch) { b.RaiseCounter = statemachine.MaxRaiseCounter })},
	{"another session", (*faultyConn).useOtherSession},
	{"control command", inBatch(func(c *faultyConn, b *statemachine.Batch) {
		lease := statemachine.LeaseID{Session: b.Session, Seq: 1}
		b.Commands = append(b.Commands, history.Pick[statemachine.Command](c.rng,
			statemachine.Expire{Session: b.Session, LastBatch: b.Number, TTL: c.r.TTL},
			statemachine.ExpireMaxHold{Lease: lease},
			statemachine.AdvanceTimer{Timer: statemachine.Timer{Lease: lease, Token: 1, Kind: statemachine.TimerMinHold}},
			statemachine.Revoke{Key: c.key(), Token: 1},
			statemachine.Upgrade{Version: statemachine.CurrentVersion},
			statemachine.SetCatalog{Version: 1},
			protocol.MemberSession(b.Owner, 1),
		))
	})},
	{"short TTL", inAcquire(func(c *faultyConn, a *statemachine.Acquire) { a.TTL = c.tooShort() })},
	{"long TTL", inAcquire(func(c *faultyConn, a *statemachine.Acquire) { a.TTL = c.above(c.Cluster.MaxTTL) })},
	{"short max hold", inAcquire(func(c *faultyConn, a *statemachine.Acquire) { a.MaxHold = c.tooShort() })},
	{"long lock-delay", inAcquire(func(c *faultyConn, a *statemachine.Acquire) {
		a.LockDelay = c.above(c.Cluster.MaxTTL - a.TTL)
	})},
	{"key of another group", func(c *faultyConn) bool {
		if c.Cluster.Groups == 1 {
			return false
		}
		nextGroup := c.group%statemachine.GroupID(c.Cluster.Groups) + 1
		c.Propose(nextGroup, c.encode(c.batch(c.acquire())), 0, nil)
		return c.responds()
	}},
	{"truncated batch", func(c *faultyConn) bool {
		data := c.encode(c.batch(c.acquire()))
		c.Propose(c.group, data[:1+c.rng.IntN(len(data)-1)], 0, nil)
		return c.responds()
	}},
	{"random frame", func(c *faultyConn) bool {
		frame := make([]byte, 64)
		for i := range frame {
			frame[i] = byte(c.rng.Uint32())
		}
		hello := wire.Encode(wire.Hello{Secret: c.secret})
		stream, _, err := c.endpoint.Dial(c.ctx, c.address, protocol.ServiceRelay, hello)
		if err != nil {
			return false
		}
		stream.CloseOnDone(c.ctx)
		_ = stream.Send(frame)
		_ = wire.Send(stream, wire.Request{Op: wire.OpQuery, Group: c.group, ID: 1})
		var response wire.Response
		frame, err = stream.Receive(netstream.MaxFrameBytes, nil)
		return err == nil && wire.Decode(frame, &response) == nil && response.ID == 1
	}},
	{"service for members", func(c *faultyConn) bool {
		service := history.Pick(c.rng, protocol.ServiceRaft, protocol.ServiceSnapshot, protocol.ServiceReports)
		_, _, err := c.endpoint.Dial(c.ctx, c.address, service, nil)
		return err == nil
	}},
	{"flood of watches", (*faultyConn).floodWatches},
	{"flood of reads", (*faultyConn).floodReads},
	{"unknown group", func(c *faultyConn) bool {
		c.Attach(statemachine.GroupID(history.Pick(c.rng, 0, c.Cluster.Groups+1)))
		return c.responds()
	}},
	{"oversized query", func(c *faultyConn) bool {
		_, err := c.Query(c.ctx, c.group, history.Pick(c.rng,
			protocol.Query{Key: &protocol.KeyQuery{Key: strings.Repeat("k", statemachine.MaxKeyBytes+1)}},
			protocol.Query{List: &protocol.ListQuery{Limit: protocol.MaxPageItems + 1}},
		))
		return err == nil
	}},
	{"membership change", func(c *faultyConn) bool {
		change := history.Pick(c.rng, catalog.Change{Op: catalog.OpResize, Size: maxMembers}, catalog.Change{Op: catalog.OpRemove, Node: c.Node})
		change.ID = c.rng.Uint64()
		change.By = "node 1"
		return c.permitted(protocol.AdminRequest{Change: change})
	}},
	{"revocation", func(c *faultyConn) bool {
		return c.permitted(protocol.AdminRequest{Revoke: &statemachine.Revoke{Key: c.key(), Token: 1}})
	}},
	{"sessions above the quota", (*faultyConn).exceedSessions},
	{"delays above the quota", (*faultyConn).exceedBytes},
	{"batch above the work limit", (*faultyConn).exceedWork},
	{"two attached connections", func(c *faultyConn) bool {
		second := c.dial(c.ctx, c.address, c.group, false)
		if second == nil {
			return false
		}
		defer second.Close()
		second.Attach(c.group)
		return second.responds() && c.responds()
	}},
	{"forged revoker", (*faultyConn).forgeRevoker},
	{"request beyond the policy", asRestricted(acquireBeyondPolicy)},
	{"read beyond the policy", asRestricted(readBeyondPolicy)},
	{"denied tenant", connectAsDenied},
}

// inBatch returns a misuse that corrupts a valid batch.
func inBatch(corrupt func(*faultyConn, *statemachine.Batch)) func(*faultyConn) bool {
	return func(c *faultyConn) bool {
		batch := c.batch(c.acquire())
		corrupt(c, &batch)
		c.Propose(c.group, c.encode(batch), 0, nil)
		return c.responds()
	}
}

// inAcquire returns a misuse that corrupts a valid Acquire.
func inAcquire(corrupt func(*faultyConn, *statemachine.Acquire)) func(*faultyConn) bool {
	return inBatch(func(c *faultyConn, b *statemachine.Batch) {
		a := c.acquire()
		corrupt(c, &a)
		b.Commands = append(b.Commands, a)
	})
}

// startFaultyClient runs the faulty client against the present members until stop is called.
func (r *run) startFaultyClient() (stop func()) {
	if r.faulty == nil {
		r.faulty = &faultyClient{r: r, rng: r.newRand(), clusters: map[catalog.ClusterID]*clusterHistory{}}
	}
	var addresses []string
	for _, n := range r.members {
		addresses = append(addresses, n.address)
	}
	r.faulty.addresses = addresses
	ctx, cancel := context.WithCancel(r.ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for wait.Sleep(ctx, history.UpTo(r.faulty.rng, r.TTL/4)) {
			r.faulty.step(ctx, history.Pick(r.faulty.rng, addresses...))
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// step connects to a member and tries one misuse.
func (f *faultyClient) step(ctx context.Context, address string) {
	ctx, cancel := context.WithTimeout(ctx, f.r.ElectionTimeout)
	defer cancel()
	group := statemachine.GroupID(1 + f.rng.IntN(min(f.r.Groups, maxWorkloadGroups)))
	c := f.dial(ctx, address, group, false)
	if c == nil {
		return
	}
	defer c.Close()
	c.checkReads()
	if !c.openSession() {
		return
	}
	c.checkRecoveryWait()
	m := history.Pick(f.rng, misuses...)
	f.r.reached.add("misuse: "+m.name, 1)
	if m.try(c) {
		f.r.report(fmt.Sprintf("%s accepted a misuse: %s", address, m.name))
	}
}

// faultyConn is a connection of the faulty client, which uses one group.
type faultyConn struct {
	*faultyClient
	*remote.Conn
	ctx      context.Context
	address  string
	endpoint *netstream.Endpoint
	group    statemachine.GroupID
	session  statemachine.SessionID
	events   chan statemachine.Event
}

// dial returns nil if the member cannot be reached.
func (f *faultyClient) dial(ctx context.Context, address string, group statemachine.GroupID, admin bool) *faultyConn {
	const maxEvents = 16 // a step causes fewer
	self := transport.Identity{Cluster: clusterName, Client: cmp.Or(f.name, faultyName), Admin: admin}
	tls := f.r.authority.tlsFor(self, func() time.Time { return time.Time{} })
	endpoint, err := netstream.New(ctx, netstream.Config{Identity: self, TLS: tls, Network: f.r.network.Host(faultyName)})
	if err != nil {
		return nil // ctx is done
	}
	context.AfterFunc(ctx, endpoint.Close)
	conn, err := remote.Dial(ctx, endpoint, address, f.secret, "")
	if err != nil {
		return nil
	}
	c := &faultyConn{
		faultyClient: f, Conn: conn, ctx: ctx, address: address, endpoint: endpoint, group: group,
		events: make(chan statemachine.Event, maxEvents),
	}
	go conn.Run(func(statemachine.GroupID) protocol.Sink { return c }, func(protocol.Cluster) {})
	return c
}

// Applied implements protocol.Sink.
func (c *faultyConn) Applied(_ statemachine.Index, events []statemachine.Event) {
	for _, e := range events {
		select {
		case c.events <- e:
		default:
		}
	}
}

// Installed implements protocol.Sink. It reports a state as the opening of its session, which
// is zero if there is none.
func (c *faultyConn) Installed(state statemachine.SessionState) {
	c.Applied(state.Index, []statemachine.Event{statemachine.SessionOpened{Session: state.Session}})
}

// Leader implements protocol.Sink.
func (c *faultyConn) Leader(protocol.LeaderInfo) {}

// nextEvent waits for an event of type E. It returns false if the step ends first.
func nextEvent[E statemachine.Event](c *faultyConn) (event E, ok bool) {
	for !ok {
		select {
		case e := <-c.events:
			event, ok = e.(E)
		case <-c.Done():
			return event, false
		case <-c.ctx.Done():
			return event, false
		}
	}
	return event, true
}

// openSession attaches to the session, and opens it if necessary. It reports whether it succeeded.
func (c *faultyConn) openSession() bool {
	c.Attach(c.group)
	for {
		opened, ok := nextEvent[statemachine.SessionOpened](c)
		if !ok || opened.Session != 0 {
			c.session = opened.Session
			return ok
		}
		if c.Cluster.Recovering {
			c.r.reached.add("proposals during a recovery wait", 1)
		}
		c.Propose(c.group, nil, 0, nil)
	}
}

// checkReads checks that the member does not go back behind a result of any other member.
func (c *faultyConn) checkReads() {
	seen := c.clusters[c.Cluster.ID]
	if seen == nil {
		seen = &clusterHistory{generation: c.Cluster.Generation, indexes: map[statemachine.GroupID]statemachine.Index{}}
		c.clusters[c.Cluster.ID] = seen
	}
	highest := seen.indexes[c.group]
	q := history.Pick(c.rng, protocol.Query{MinIndex: highest}, protocol.Query{Linearizable: true})
	start := time.Now()
	result, err := c.Query(c.ctx, c.group, q)
	if err != nil {
		return
	}
	if result.Index < highest {
		c.r.report(fmt.Sprintf("%s answered %+v in group %d at index %d, after %d", c.address, q, c.group, result.Index, highest))
	}
	seen.indexes[c.group] = result.Index
	if q.Linearizable {
		seen.quorumAt = start
	}
}

// checkRecoveryWait is called when the faulty client has a session. A correct client proposes
// nothing while Cluster.Recovering is set, but this one does. If an earlier cluster had a quorum
// so recently that a lease or its lock-delay may remain, the member had to drop the proposal.
func (c *faultyConn) checkRecoveryWait() {
	longest := c.Cluster.MaxTTL
	for id, old := range c.clusters {
		if _, unrelated := c.r.otherClusters.Load(coordinator.ClusterID(id)); unrelated {
			continue
		}
		if elapsed := time.Since(old.quorumAt); old.generation < c.Cluster.Generation && elapsed < longest {
			c.r.report(fmt.Sprintf("%s opened a session %v after generation %d had a quorum", c.address, elapsed, old.generation))
		}
	}
}

// responds reports whether the member answers another request. A member handles the requests of
// a connection in order and closes it after an invalid one, so it has accepted all earlier ones.
func (c *faultyConn) responds() bool {
	_, err := c.Query(c.ctx, c.group, protocol.Query{})
	return err == nil
}

// permitted reports whether the member answers with anything but ErrPermissionDenied.
func (c *faultyConn) permitted(request protocol.AdminRequest) bool {
	result, err := c.Admin(c.ctx, request)
	return err == nil && (result.Refused == nil || !errors.Is(result.Refused, catalog.ErrPermissionDenied))
}

// useOtherSession acquires a key in the session of another process. The member cannot tell, so
// the group must ignore the batch. It reports whether the key is in use after a later batch.
func (c *faultyConn) useOtherSession() bool {
	victim := c.session
	result, _ := c.Query(c.ctx, c.group, protocol.Query{List: &protocol.ListQuery{Limit: protocol.MaxPageItems}})
	for _, k := range result.Page {
		if holder, ok := k.FirstLease(); ok && victim == c.session {
			victim = holder.Lease.Session
		}
	}
	if victim == c.session {
		return false
	}
	batch := c.batch(c.acquire())
	key := c.key()
	batch.Session = victim
	batch.Number = math.MaxUint32 // above the victim's last batch
	c.Propose(c.group, c.encode(batch), 0, nil)

	later := c.acquire()
	c.grant(later, statemachine.Release{Seq: later.Seq})
	result, err := c.Query(c.ctx, c.group, protocol.Query{Key: &protocol.KeyQuery{Key: key}})
	return err == nil && result.Found
}

// forgeRevoker revokes its own lease as an administrator, under the name of a member. It
// reports whether the group recorded another name than the authenticated one.
func (c *faultyConn) forgeRevoker() bool {
	a := c.acquire()
	granted, ok := c.grant(a)
	if !ok {
		return false // the lease expires
	}
	admin := c.dial(c.ctx, c.address, c.group, true)
	if admin == nil {
		return false
	}
	defer admin.Close()
	forged := statemachine.Revocation{By: "node 1", Reason: "forged"}
	admin.permitted(protocol.AdminRequest{Revoke: &statemachine.Revoke{Key: a.Claims[0].Key, Token: granted.Token, Revocation: forged}})
	revoked, ok := nextEvent[statemachine.Revoked](c)
	return ok && revoked.By != statemachine.Process{Client: faultyName}.String()
}

// grant proposes a and then other commands, and waits for the grant of a.
func (c *faultyConn) grant(a statemachine.Acquire, then ...statemachine.Command) (statemachine.Granted, bool) {
	batch := c.batch(a)
	batch.Commands = append(batch.Commands, then...)
	c.Propose(c.group, c.encode(batch), 0, nil)
	for {
		granted, ok := nextEvent[statemachine.Granted](c)
		if !ok || granted.Lease.Seq == a.Seq {
			return granted, ok
		}
	}
}

// key returns a key in the connection's group that only the last request uses.
func (c *faultyConn) key() string { return fmt.Sprint(c.r.freeTags[c.group-1], faultyName, c.seq) }

// acquire returns a valid command.
func (c *faultyConn) acquire() statemachine.Acquire {
	c.seq++
	return statemachine.Acquire{
		Seq: statemachine.Seq(c.seq), TTL: protocol.MinTTL(c.r.ElectionTimeout),
		Claims: []statemachine.Claim{{Key: c.key(), Mode: statemachine.Exclusive}},
	}
}

// batch returns a valid batch.
func (c *faultyConn) batch(a statemachine.Acquire) statemachine.Batch {
	return statemachine.Batch{
		Session: c.session, Owner: c.secret.Owner(), Number: statemachine.BatchNumber(a.Seq),
		Commands: []statemachine.Command{a},
	}
}

func (c *faultyConn) encode(b statemachine.Batch) []byte {
	data, err := statemachine.AppendBatch(nil, b)
	if err != nil {
		c.r.report(fmt.Sprint("the faulty client cannot encode its batch: ", err))
	}
	return data
}

// tooShort returns a nonzero duration below the shortest TTL that any cluster allows.
func (c *faultyConn) tooShort() time.Duration {
	return history.Pick(c.rng, -time.Second, 1, protocol.MinTTL(protocol.MinElectionTimeout)-1)
}

// above returns a duration above limit.
func (c *faultyConn) above(limit time.Duration) time.Duration {
	return limit + history.Pick(c.rng, 1, limit)
}
