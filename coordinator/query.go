package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"math"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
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
	return statemachine.Process{Node: statemachine.NodeID(p.Node), Client: p.Client, Instance: p.Instance}.String()
}

func processOf(p statemachine.Process) Process { return Process{NodeID(p.Node), p.Client, p.Instance} }

// Holder describes a lease on a key.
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
	Trace  string
	Access Access
	// Revoked reports that the lease was revoked but has not ended yet.
	Revoked bool
	// Cached reports that the lease uses WithCache, so it may be idle.
	Cached bool
	// Delay is nonzero if the lease has ended but still keeps the key locked.
	Delay Delay
}

// Delay is the reason that a key stays locked after its lease has ended.
type Delay uint8

// The delays.
const (
	DelayNone      Delay = iota
	DelayMinHold         // see WithMinHold
	DelayLockDelay       // see WithLockDelay
)

func (d Delay) String() string { return enumName(d, "none", "minimum hold", "lock-delay") }

// String describes the holder in one line. It omits Metadata, which may be
// private.
func (h Holder) String() string {
	if h.Delay != DelayNone {
		return fmt.Sprintf("%q is in the %v of an ended lease of %v with token %s", h.Key, h.Delay, h.Process, h.Token)
	}
	mode := ""
	if h.Access.Mode != ModeExclusive {
		mode = fmt.Sprintf(" as %v", h.Access)
	} else if h.Cached {
		mode = " or cached"
	}
	s := fmt.Sprintf("%q is held%s by %v with token %s since about %s", h.Key, mode, h.Process, h.Token, h.Since.UTC().Format(time.RFC3339))
	if h.Revoked {
		s += " (revoked)"
	}
	return s
}

func holderOf(h statemachine.Holder) Holder {
	delay := DelayNone
	switch h.Delay {
	case statemachine.TimerMinHold:
		delay = DelayMinHold
	case statemachine.TimerLockDelay:
		delay = DelayLockDelay
	}
	return Holder{
		Key: h.Key, Process: processOf(h.Process), Token: h.Token, Since: time.Unix(0, h.Since),
		RequestID: h.RequestID, Metadata: h.Metadata, Trace: h.Trace, Access: accessOf(h.Access), Revoked: h.Revoked, Delay: delay,
		Cached: h.Cache != statemachine.CacheNone,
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
	Token     token.Token // the token that the request will have when granted
	Access    Access
}

// HolderSet describes the leases that keep a key locked. It lists the oldest 4,096.
type HolderSet struct {
	// Holder is the first element of Holders, or nil if there is none.
	Holder *Holder
	// Holders lists the current leases in token order. An exclusive lock has at most one.
	Holders []Holder
	// Delayed lists the ended leases whose minimum hold or lock-delay has not elapsed.
	Delayed []Holder
	// Unlisted is the number of leases omitted from the two lists.
	Unlisted int
}

func holderSetOf(k protocol.Key) HolderSet {
	set := HolderSet{Unlisted: k.Unlisted}
	for _, h := range k.Holders {
		if h.Delay == 0 {
			set.Holders = append(set.Holders, holderOf(h))
			set.Holder = &set.Holders[0]
		} else {
			set.Delayed = append(set.Delayed, holderOf(h))
		}
	}
	return set
}

// KeyInfo is the result of [Coordinator.Inspect].
type KeyInfo struct {
	Key   string
	Group int // from 1 to Config.Groups
	HolderSet
	Waiters []Waiter // in queue order
}

// Inspect returns a key's holders and waiters. The read is linearizable: it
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
	state, _, err := c.readKey(ctx, protocol.Query{Linearizable: true, Key: key, MaxWaiters: math.MaxInt})
	if err != nil {
		return KeyInfo{}, &Error{"Inspect", truncate(key), OutcomeNotApplied, err}
	}
	return KeyInfo{Key: key, Group: state.Group, HolderSet: state.HolderSet, Waiters: state.Queue}, nil
}

// KeyState describes a key as seen by one replica. It may be stale.
type KeyState struct {
	Key   string
	Group int // from 1 to Config.Groups
	HolderSet
	TTL time.Duration // the TTL of Holder, or 0
	// Remaining estimates how long that lease lasts without another renewal,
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
	state, found, err := c.readKey(ctx, protocol.Query{Key: key, MaxWaiters: maxWaiters})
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
			if _, _, err := c.readKey(ctx, protocol.Query{}); err != nil {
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
			err := g.scan(ctx, maxWaiters, func(k protocol.Key) bool {
				more = yield(g.keyState(k.Key, k), nil)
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

func (g *group) scan(ctx context.Context, maxWaiters int, fn func(protocol.Key) bool) error {
	if g.hosted() {
		return g.c.host.Scan(ctx, g.id, maxWaiters, fn)
	}
	// Wait for a working connection, because a scan is not retried.
	err := g.view.read(ctx, g.c.responseTimeout(), func(ctx context.Context) error {
		_, err := g.route.Query(ctx, protocol.Query{})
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

// Watch iterates over the holders of key. It yields the current state, read as by Inspect,
// and again after each change, including a revocation or the end of a delay. Changes to the
// waiters are not reported.
//
// Each state is newer than the previous one, but Watch may skip states. It buffers nothing, so a
// slow loop receives only the latest. Watch waits through outages and resumes on another member
// or in a recovered cluster. Meanwhile the last state may be stale, so use a lease, and not
// Watch, to decide whether this process may act.
//
// Unless the loop breaks, Watch ends by yielding one error. It wraps the context's error,
// [ErrClosed], [ErrInvalid], or [ErrQueueFull] if the Coordinator already has 4,096 watches.
func (c *Coordinator) Watch(ctx context.Context, key string) iter.Seq2[HolderSet, error] {
	return func(yield func(HolderSet, error) bool) {
		if err := checkQuery(ctx, "Watch", key, nil); err != nil {
			yield(HolderSet{}, err)
		} else if err := c.watch(ctx, key, yield); err != nil {
			yield(HolderSet{}, &Error{"Watch", truncate(key), OutcomeNotApplied, err})
		}
	}
}

// watch repeats a blocking query, so members keep no state for it between changes.
func (c *Coordinator) watch(ctx context.Context, key string, yield func(HolderSet, error) bool) error {
	defer c.watches.Add(-1)
	if c.watches.Add(1) > protocol.MaxWatches {
		return fmt.Errorf("%w: process has %d watches: stop some, or use List", ErrQueueFull, protocol.MaxWatches)
	}
	var (
		view   *clusterView // of last
		last   protocol.Result
		digest uint64 // of the last state yielded
	)
	for {
		err := c.read(ctx, forever, func(ctx context.Context, v *clusterView) error {
			q := protocol.Query{Key: key, MinIndex: last.Index, Unchanged: digest}
			if v != view {
				q = protocol.Query{Key: key, Linearizable: true}
			}
			result, err := v.groupOf(key).route.Query(ctx, q)
			if err == nil {
				view, last = v, result
			}
			return err
		})
		switch {
		case ctx.Err() != nil && (err == nil || view != nil): // the cluster may be healthy
			return contextError(ctx)
		case err != nil:
			return err
		}
		previous := digest
		if digest = last.Key.Digest(); digest != previous && !yield(holderSetOf(last.Key), nil) {
			return nil
		}
	}
}

// ListOptions selects a page of keys for [Coordinator.List].
type ListOptions struct {
	Prefix string // empty for all keys
	After  string // list only greater keys; use ListPage.Next from the previous page
	Limit  int    // most keys in the page, up to 1,000; the default is 100
}

// ListPage is the result of [Coordinator.List].
type ListPage struct {
	// Keys is sorted by key. Waiters are counted but not listed.
	Keys []KeyState
	// Next is the value of ListOptions.After for the next page, or empty on the last page.
	// Any page can be short or empty, because keys may be freed during the call.
	Next string
}

const (
	defaultListLimit = 100
	listConcurrency  = 16
)

// List returns a page of the keys in use, from all groups, in bytewise order. A key is in use if
// it has a lease, a waiter, or an unfinished minimum hold or lock-delay.
//
// A page reflects everything committed before the call, but is not a snapshot. A key that is in
// use from the first page to the last appears exactly once. Each call scans all keys of each
// group, so prefer [Coordinator.Keys] for visiting very many keys.
//
// List returns [ErrInvalid] if an option is out of range. It returns [ErrUnavailable] if ctx is
// done first, or if any group does not respond in time, as for Inspect.
func (c *Coordinator) List(ctx context.Context, opts ListOptions) (page ListPage, err error) {
	var p problems
	if opts.Limit < 0 || opts.Limit > protocol.MaxListKeys {
		p.addf("Limit is %d: must be 0 to %d", opts.Limit, protocol.MaxListKeys)
	}
	if max(len(opts.Prefix), len(opts.After)) > statemachine.MaxKeyBytes {
		p.addf("Prefix and After must have at most %d bytes", statemachine.MaxKeyBytes)
	}
	if err := cmp.Or(p.err("List"), checkContext(ctx, "List")); err != nil {
		return ListPage{}, err
	}
	for {
		v := c.view()
		if page, err = v.list(ctx, opts); err == nil {
			return page, nil
		}
		if !v.superseded.Load() {
			return ListPage{}, &Error{"List", truncate(opts.Prefix), OutcomeNotApplied, err}
		}
	}
}

// list merges the first keys of each group, and then reads only those that are on the page.
func (v *clusterView) list(ctx context.Context, opts ListOptions) (page ListPage, err error) {
	if err := v.read(ctx, v.c.responseTimeout(), func(context.Context) error { return nil }); err != nil {
		return page, err
	}
	limit := cmp.Or(opts.Limit, defaultListLimit)
	selection := protocol.Range{Prefix: opts.Prefix, After: opts.After, Limit: limit + 1}
	results := make([]protocol.Result, len(v.groups))
	err = v.readEach(ctx, len(v.groups), func(ctx context.Context, i int) (err error) {
		results[i], err = v.groups[i].route.Query(ctx, protocol.Query{Linearizable: true, List: &selection})
		return err
	})
	if err != nil {
		return page, err
	}
	var keys []string
	for _, result := range results {
		for _, key := range result.List {
			keys = selection.Insert(keys, key)
		}
	}
	if len(keys) > limit {
		keys, page.Next = keys[:limit], keys[limit-1]
	}
	page.Keys = make([]KeyState, len(keys))
	err = v.readEach(ctx, len(keys), func(ctx context.Context, i int) error {
		g := v.groupOf(keys[i])
		result, err := g.route.Query(ctx, protocol.Query{Key: keys[i], MinIndex: results[g.id-1].Index})
		if result.Found {
			page.Keys[i] = g.keyState(keys[i], result.Key)
		}
		return err
	})
	page.Keys = slices.DeleteFunc(page.Keys, func(k KeyState) bool { return k.Key == "" })
	return page, err
}

// readEach runs n reads concurrently, each with its own response timeout, and returns the
// first error.
func (v *clusterView) readEach(ctx context.Context, n int, fn func(ctx context.Context, i int) error) error {
	reads, ctx := errgroup.WithContext(ctx)
	reads.SetLimit(listConcurrency)
	for i := range n {
		reads.Go(func() error {
			return v.read(ctx, v.c.responseTimeout(), func(ctx context.Context) error { return fn(ctx, i) })
		})
	}
	return reads.Wait()
}

// readKey runs a key query and reports whether the key is in use.
func (c *Coordinator) readKey(ctx context.Context, q protocol.Query) (_ KeyState, found bool, err error) {
	var result protocol.Result
	var g *group
	if v := c.view(); !q.Linearizable && v.router.Connected() && v.groupOf(q.Key).hosted() {
		g = v.groupOf(q.Key)
		result, err = c.host.Query(ctx, g.id, q)
	} else {
		g, result, err = c.query(ctx, q)
	}
	if err != nil {
		return KeyState{}, false, err
	}
	return g.keyState(q.Key, result.Key), result.Found, nil
}

// query sends q to the group of its key.
func (c *Coordinator) query(ctx context.Context, q protocol.Query) (g *group, result protocol.Result, err error) {
	err = c.read(ctx, c.responseTimeout(), func(ctx context.Context, v *clusterView) (err error) {
		g = v.groupOf(q.Key)
		result, err = g.route.Query(ctx, q)
		return err
	})
	return g, result, err
}

func (g *group) keyState(key string, k protocol.Key) KeyState {
	state := KeyState{Key: key, Group: int(g.id), HolderSet: holderSetOf(k), Waiters: k.Waiters}
	for _, w := range k.Queue {
		state.Queue = append(state.Queue, Waiter{processOf(w.Process), time.Unix(0, w.Since), w.RequestID, w.Metadata, w.Token, accessOf(w.Access)})
	}
	if holder, ok := k.FirstLease(); ok {
		state.TTL = holder.TTL
		if uint64(holder.Lease.Session) == g.sessionID.Load() {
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
		if !barrier(ctx, nil, v.groupOf(key)) {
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
	result, err := g.route.Query(ctx, protocol.Query{Key: key, RequestID: id, Session: statemachine.SessionID(g.sessionID.Load())})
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
