package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// Process identifies a member or a client.
type Process struct {
	Node     NodeID // the member's ID, or 0 for a client
	Client   string // the client's ClientConfig.Name
	Instance string // the client's ClientConfig.Instance
}

// String returns a description such as "node 2" or "client billing/pod-7".
func (p Process) String() string {
	switch {
	case p.Client == "":
		return fmt.Sprintf("node %d", p.Node)
	case p.Instance == "":
		return "client " + p.Client
	}
	return "client " + p.Client + "/" + p.Instance
}

func processOf(p statemachine.Process) Process { return Process{NodeID(p.Node), p.Client, p.Instance} }

// Holder describes the lease on a key.
type Holder struct {
	Key string
	Process
	Token token.Token
	// Since is the approximate time of the grant on the holder's wall clock. It can
	// be early by up to TTL/4 and is for display only.
	Since     time.Time
	RequestID string
	Metadata  string
	// Trace is the value returned by the holder's TracePropagator, if any.
	Trace string
}

// String describes the holder in one line. It omits Metadata, which may be
// private.
func (h Holder) String() string {
	return fmt.Sprintf("%q is held by %v with token %s since about %s", h.Key, h.Process, h.Token, h.Since.UTC().Format(time.RFC3339))
}

func holderOf(h statemachine.Holder) Holder {
	trace, metadata := unpackMetadata(h.Metadata)
	return Holder{
		Key: h.Key, Process: processOf(h.Process), Token: h.Token, Since: time.Unix(0, h.Since),
		RequestID: h.RequestID, Metadata: metadata, Trace: trace,
	}
}

func holdersOf(hs []statemachine.Holder) (holders []Holder) {
	for _, h := range hs {
		holders = append(holders, holderOf(h))
	}
	return holders
}

// Waiter describes a queued request.
type Waiter struct {
	Process
	Since     time.Time // on the waiter's wall clock; for display only
	RequestID string
	Metadata  string
}

// KeyInfo is the result of [Coordinator.Inspect].
type KeyInfo struct {
	Key     string
	Group   int      // from 1 to Config.Groups
	Holder  *Holder  // nil if the key is not held
	Waiters []Waiter // in queue order
}

// Inspect returns a key's holder and waiters. The read is linearizable: it
// reflects everything that the key's group committed before the call. It takes
// one round trip to a quorum and writes nothing.
//
// When a holder and the next waiter are in the same process, the waiter may receive
// the key before the release commits. Until that commit, Inspect still reports
// the previous holder.
//
// Inspect returns [ErrUnavailable] if the group does not respond within 3 election
// timeouts (at least 1 second). On a client, or on a member that is using another
// member's replica, Inspect lists at most 30,000 waiters.
func (c *Coordinator) Inspect(ctx context.Context, key string) (KeyInfo, error) {
	if err := checkQuery(ctx, "Inspect", key, nil); err != nil {
		return KeyInfo{}, err
	}
	state, _, err := c.readKey(ctx, backend.Query{Linearizable: true, Key: key, MaxWaiters: math.MaxInt})
	if err != nil {
		return KeyInfo{}, &Error{"Inspect", truncate(key), OutcomeNotApplied, err}
	}
	return KeyInfo{Key: key, Group: state.Group, Holder: state.Holder, Waiters: state.Queue}, nil
}

// KeyState describes a key as seen by one replica. It may be stale.
type KeyState struct {
	Key    string
	Group  int           // from 1 to Config.Groups
	Holder *Holder       // nil if the key is not held
	TTL    time.Duration // the holder's TTL, or 0
	// Remaining estimates how long the lease lasts without another renewal,
	// ignoring any max hold. For this process's leases it is the remaining validity.
	Remaining time.Duration
	Waiters   int      // queue length
	Queue     []Waiter // the first waiters, in queue order
}

// InspectLocal returns a key's state from the local replica, with at most
// maxWaiters entries in Queue. The boolean reports whether the key has a holder
// or waiters. Unlike Inspect, it works without a quorum and after Close, but the
// result may be stale.
//
// A process without a replica of the key's group reads that of another member, and
// fails like Inspect if it cannot reach that member.
func (c *Coordinator) InspectLocal(ctx context.Context, key string, maxWaiters int) (KeyState, bool, error) {
	if err := checkQuery(ctx, "InspectLocal", key, nil); err != nil {
		return KeyState{}, false, err
	}
	state, found, err := c.readKey(ctx, backend.Query{Key: key, MaxWaiters: maxWaiters})
	if err != nil {
		return KeyState{}, false, &Error{"InspectLocal", truncate(key), OutcomeNotApplied, err}
	}
	return state, found, nil
}

// Keys iterates, in no particular order, over all keys in the cluster that have a
// holder or waiters. Like InspectLocal, it reads the local replicas and lists at
// most maxWaiters waiters for each key. The keys do not form a consistent
// snapshot.
//
// If ctx is done, or if a connection to another member breaks, the iterator yields one
// error and stops.
func (c *Coordinator) Keys(ctx context.Context, maxWaiters int) iter.Seq2[KeyState, error] {
	return func(yield func(KeyState, error) bool) {
		if err := checkContext(ctx, "Keys"); err != nil {
			yield(KeyState{}, err)
			return
		}
		if !c.view().router.Connected() {
			if _, _, err := c.readKey(ctx, backend.Query{}); err != nil {
				yield(KeyState{}, &Error{"Keys", "", OutcomeNotApplied, err})
				return
			}
		}
		// Hosted groups come first, so that an unreachable group does not hide their keys.
		var hosted, remote []*group
		for _, g := range c.view().groups {
			if g.hosted() {
				hosted = append(hosted, g)
			} else {
				remote = append(remote, g)
			}
		}
		for _, g := range append(hosted, remote...) {
			more := true
			err := g.scan(ctx, maxWaiters, func(k backend.Key) bool {
				more = yield(g.keyState(k.Holder.Key, k), nil)
				return more
			})
			if !more {
				return
			}
			if err != nil {
				yield(KeyState{}, &Error{"Keys", "", OutcomeNotApplied, err})
				return
			}
		}
	}
}

func (g *group) scan(ctx context.Context, maxWaiters int, fn func(backend.Key) bool) error {
	if g.hosted() {
		return g.c.host.Scan(ctx, g.id, maxWaiters, fn)
	}
	// Wait for a working connection, because a scan is not retried.
	err := g.view.read(ctx, g.c.responseTimeout(), func(ctx context.Context) error {
		_, err := g.route.Query(ctx, backend.Query{})
		return err
	})
	if err != nil {
		return err
	}
	err = g.route.Scan(ctx, maxWaiters, fn)
	if err != nil && ctx.Err() == nil {
		return cmp.Or(g.view.err(), g.c.unavailable(err))
	}
	return err
}

// readKey runs a key query and reports whether the key is in use.
func (c *Coordinator) readKey(ctx context.Context, q backend.Query) (_ KeyState, found bool, err error) {
	var result backend.Result
	var g *group
	if v := c.view(); !q.Linearizable && v.router.Connected() && v.groupOf(q.Key).hosted() {
		g = v.groupOf(q.Key)
		result, err = c.host.Query(ctx, g.id, q)
	} else {
		err = c.read(ctx, c.responseTimeout(), func(ctx context.Context, v *clusterView) (err error) {
			g = v.groupOf(q.Key)
			result, err = g.route.Query(ctx, q)
			return err
		})
	}
	if err != nil {
		return KeyState{}, false, err
	}
	return g.keyState(q.Key, result.Key), result.Found, nil
}

func (g *group) keyState(key string, k backend.Key) KeyState {
	state := KeyState{Key: key, Group: int(g.id), Waiters: k.Waiters}
	for _, w := range k.Queue {
		_, metadata := unpackMetadata(w.Metadata)
		state.Queue = append(state.Queue, Waiter{processOf(w.Process), time.Unix(0, w.Since), w.RequestID, metadata})
	}
	if k.Held {
		holder := holderOf(k.Holder)
		state.Holder, state.TTL = &holder, k.Holder.TTL
		if uint64(k.Holder.Lease.Session) == g.sessionID.Load() {
			k.Remaining = g.validUntil(state.TTL).Sub(g.c.now())
		}
		state.Remaining = min(max(0, k.Remaining), state.TTL)
	}
	return state
}

// RequestState is the state of a request made with [WithRequestID].
type RequestState uint8

// The request states.
const (
	RequestAbsent  RequestState = iota // not found, and cannot take effect later
	RequestPending                     // being submitted, canceled or released
	RequestQueued                      // waiting for a key
	RequestHeld                        // granted and still held
)

func (s RequestState) String() string { return enumName(s, "absent", "pending", "queued", "held") }

// RequestInfo is the result of [Coordinator.LookupRequest].
type RequestInfo struct {
	State RequestState
	// Token is the key's fencing token if State is RequestHeld.
	Token token.Token
	// Position is the queue position, starting at 1, if State is RequestQueued. For
	// a multi-key request it is the highest position among the keys of the group in
	// which the request is waiting.
	Position int
}

// LookupRequest returns the state of the request that this Coordinator made for
// key with [WithRequestID]. Use it to monitor a queue position or to resolve an
// [OutcomeUnknown]. Requests made before the process restarted are reported as
// absent.
//
// Pending and queued requests are reported without contacting a quorum, so a
// position may be slightly stale. In other cases LookupRequest first commits a log
// entry, which ensures that an absent request cannot take effect later. It returns
// [ErrUnavailable] under the same conditions as Inspect.
func (c *Coordinator) LookupRequest(ctx context.Context, key, requestID string) (RequestInfo, error) {
	var p problems
	p.checkLen("request ID", requestID, statemachine.MaxRequestIDBytes)
	if err := checkQuery(ctx, "LookupRequest", key, p); err != nil {
		return RequestInfo{}, err
	}
	var info RequestInfo
	err := c.read(ctx, c.responseTimeout(), func(ctx context.Context, v *clusterView) (err error) {
		info, err = c.lookupRequest(ctx, v, key, requestID)
		return err
	})
	if err != nil {
		return RequestInfo{}, &Error{"LookupRequest", truncate(key), OutcomeNotApplied, err}
	}
	return info, nil
}

func (c *Coordinator) lookupRequest(ctx context.Context, v *clusterView, key, id string) (RequestInfo, error) {
	local, waiting := c.dedup.lookup(key, id)
	if local.State != RequestPending {
		if !v.groupOf(key).barrier(ctx, nil) {
			return RequestInfo{}, context.Cause(ctx)
		}
		local, waiting = c.dedup.lookup(key, id)
	}
	switch {
	case waiting != nil:
		key = waiting.claims[0].Key // a multi-key request may be waiting in another group
	case local.State != RequestAbsent:
		// Local state takes precedence: after a local handoff, the group still lists
		// the new holder as a waiter.
		return local, nil
	}
	g := v.groupOf(key)
	result, err := g.route.Query(ctx, backend.Query{Key: key, RequestID: id, Session: statemachine.SessionID(g.sessionID.Load())})
	switch {
	case err != nil || !result.Found:
		return local, err
	case result.Position > 0:
		return RequestInfo{State: RequestQueued, Position: result.Position}, nil
	}
	// The group has granted the request, but no caller has the lease.
	return RequestInfo{State: RequestPending}, nil
}

// checkQuery validates ctx and key. p holds any problems with other arguments.
func checkQuery(ctx context.Context, op, key string, p problems) error {
	p.checkLen("key", key, statemachine.MaxKeyBytes)
	if err := p.err(op, key); err != nil {
		return err
	}
	return checkContext(ctx, op, key)
}
