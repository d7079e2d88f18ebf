package relay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fxamacker/cbor/v2"
	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

const (
	// pauseBytes is the amount of unsent responses at which the server stops reading
	// a connection's requests.
	pauseBytes = 1 << 20
	// maxEventBytes is the amount of queued events at which the server closes a
	// connection. The apply loop cannot wait for a slow reader.
	maxEventBytes = 4 << 20
	// frameBytes is the size at which the writer starts a new frame.
	frameBytes = 64 << 10

	// smallBytes is the size up to which a frame counts as part of its connection. An idle client's
	// renewals thus never depend on Server.receiving or Server.decoding.
	smallBytes = 4 << 10

	statePageSize = 4096 // requests

	// Estimates of memory use.
	stateBytes     = 48       // a request in a session's state
	goroutineBytes = 8 << 10  // a proposal or query in progress
	statusBytes    = 64 << 10 // a description of the cluster
)

// serverConn is the server's end of a connection. One goroutine, the reader, runs readLoop, and
// another, the writer, runs writeLoop. There is one more for each query or admin request in
// progress.
type serverConn struct {
	s       *Server
	stream  *netstream.Stream // set by serve, and closed when ctx is canceled
	process statemachine.Process
	owner   statemachine.Owner
	policy  atomic.Pointer[policy.Policy] // nil if the peer may do everything; see Server.updateAccessLocked

	tenant    fair.Tenant
	rates     *rates        // of tenant; set by Server.Serve
	allowance *rate.Limiter // see newAllowance

	batchAllowances map[statemachine.GroupID]*batchAllowance // accessed only by the reader

	reserved  bool         // counts against connsPerMember instead of Limits.MaxConnections; set by Server.add
	receiving *fair.Buffer // the frame that the reader is receiving or handling
	buffered  *fair.Buffer // requests in progress and unsent responses

	ctx    context.Context // canceled by close, under mu
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup

	unsubscribe   map[statemachine.GroupID]func() // accessed only by the reader
	unsent        atomic.Int64                    // estimated size of the responses not yet written
	clusterQueued atomic.Bool                     // a description of the cluster is in queue
	queued        chan struct{}                   // wakes the writer after respond
	written       wait.Signal                     // broadcast after each write
	readTurn      chan struct{}                   // a lock; see inTurn

	proposersMu sync.Mutex // also guards notice; before scheduler.mu, which is before mu
	proposers   map[statemachine.GroupID]*proposer
	notice      notice

	mu         sync.Mutex
	queue      []outgoing
	seq        uint64                        // of the last response
	eventBytes int                           // size of the events and leader changes in queue
	reads      map[uint64]context.CancelFunc // queries and admin requests in progress
	watches    int                           // reads that wait for a key to change
}

// outgoing is a queued response.
type outgoing struct {
	wire.Response
	size          int
	result        cbor.RawMessage // if set, the encoding of Response.Result
	latestCluster bool            // the writer sets Response.Cluster
}

func newServerConn(s *Server, peer transport.Identity) *serverConn {
	c := &serverConn{
		s:           s,
		process:     statemachine.Process{Node: statemachine.NodeID(peer.Node), Client: peer.Client, Admin: peer.Admin},
		unsubscribe: map[statemachine.GroupID]func(){},
		proposers:   map[statemachine.GroupID]*proposer{},
		allowance:   newAllowance(s.cluster),
		queued:      make(chan struct{}, 1),
		readTurn:    make(chan struct{}, 1),
		reads:       map[uint64]context.CancelFunc{},
	}
	c.batchAllowances = map[statemachine.GroupID]*batchAllowance{}
	c.tenant = s.tenantOf(c.process)
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	c.receiving = s.receiving.Open(c.tenant.String(), func() { c.close(errSlowFrame) })
	c.buffered = s.buffered.Open(c.tenant.String(), func() { c.close(errBuffersFull) })
	return c
}

func (c *serverConn) serve(request *netstream.Request) {
	welcome := wire.Encode(wire.Welcome{Cluster: *c.cluster(), PeerDelay: c.s.peerDelay()})
	size := 3 * len(welcome) // the transport copies it into its hello, and that into a frame
	c.buffered.Add(size)
	var err error
	c.stream, err = request.Accept(welcome)
	c.buffered.Add(-size)
	if err == nil {
		c.stream.CloseOnDone(c.ctx)
		c.wg.Go(func() { c.close(c.writeLoop()) })
		err = c.readLoop()
	}
	c.close(err)
	for _, cancel := range c.unsubscribe {
		cancel()
	}
	c.wg.Wait()
	for _, p := range c.proposers {
		p.close()
	}
}

// close ends the connection and discards its responses. It does not block.
func (c *serverConn) close(cause error) {
	c.mu.Lock()
	c.cancel(cause)
	c.queue = nil
	c.mu.Unlock()
	c.receiving.Close()
	c.buffered.Close()
}

// readHello sets the owner and the instance name from an encoded wire.Hello.
func (c *serverConn) readHello(data []byte) error {
	var h wire.Hello
	err := wire.Decode(data, &h)
	switch {
	case err != nil:
		return err
	case len(c.process.Client) > statemachine.MaxNameBytes:
		return fmt.Errorf("%w: client name is longer than %d bytes", wire.ErrProtocol, statemachine.MaxNameBytes)
	case !protocol.ValidInstance(h.Instance):
		return fmt.Errorf("%w: invalid instance name", wire.ErrProtocol)
	}
	c.owner = h.Secret.Owner()
	c.process.Instance = h.Instance
	return nil
}

func (c *serverConn) readLoop() error {
	meter := func(bytes int) {
		if bytes <= smallBytes {
			bytes = 0
		}
		c.receiving.Set(bytes)
	}
	for c.waitForWriter(c.ctx, pauseBytes) == nil {
		frame, err := c.stream.Receive(wire.MaxRequestBytes, meter)
		if err != nil {
			return err
		}
		if len(frame) > smallBytes {
			c.receiving.Set(2 * len(frame)) // decoding copies it
		}
		if err := c.handleFrame(frame); err != nil {
			return err
		}
		c.receiving.Set(0)
	}
	return nil
}

// waitForWriter waits until at most limit bytes of responses are unsent. It fails if ctx has ended.
func (c *serverConn) waitForWriter(ctx context.Context, limit int64) error {
	for ctx.Err() == nil && c.unsent.Load() > limit {
		written := c.written.Next()
		if c.unsent.Load() <= limit {
			break
		}
		select {
		case <-written:
		case <-ctx.Done():
		}
	}
	return ctx.Err()
}

func (c *serverConn) handleFrame(frame []byte) error {
	r, err := wire.DecodeRequest(frame)
	if errors.Is(err, wire.ErrUnsupported) && r.ID != 0 {
		c.respond(outgoing{Response: wire.Response{ID: r.ID, Error: err.Error()}})
		c.limitExcess()
		return nil
	}
	if err != nil {
		return err
	}
	if err := c.handle(r); err != nil {
		return fmt.Errorf("%w: %w", wire.ErrProtocol, err)
	}
	return nil
}

func (c *serverConn) handle(r wire.Request) error {
	if r.Group < 1 || r.Group > statemachine.GroupID(c.s.cluster.Groups) {
		return fmt.Errorf("unknown group %d", r.Group)
	}
	switch r.Op {
	case wire.OpAttach:
		c.attach(r.Group)
	case wire.OpDetach:
		if cancel := c.unsubscribe[r.Group]; cancel != nil {
			cancel()
		}
	case wire.OpPropose:
		if submitted, err := c.proposer(r.Group).propose(r.Batch, r.Delay); submitted || err != nil {
			return err
		}
	case wire.OpCredit:
		group := r.Group
		c.proposer(group).requestCredit(func(credit protocol.Credit) {
			c.respond(outgoing{Response: wire.Response{Group: group, Credit: &credit}})
		})
	case wire.OpQuery:
		return c.startRead(r, c.query)
	case wire.OpAdmin:
		return c.startRead(r, c.admin)
	case wire.OpPing:
		c.respond(outgoing{Response: wire.Response{ID: r.ID}})
	case wire.OpCancel:
		// The reads of a process time out together, and its renewals must not wait for all their
		// cancellations.
		if c.cancelRead(r.ID) {
			return nil
		}
	default:
		return fmt.Errorf("unknown request type %d", r.Op)
	}
	c.limitExcess()
	return nil
}

// attach subscribes to a group.
//
// Attaches to one group run one at a time. Suppose that a process abandons connection A, on which
// an attach is in transit, and attaches on B. A passes setAttached; then B closes A and subscribes;
// then A subscribes, which replaces B's subscription. B would stay open and never get an event.
// The lock also keeps the apply loop from waiting for many session states to be copied at once.
func (c *serverConn) attach(group statemachine.GroupID) {
	lock := c.s.attaching[group-1]
	if lock.Acquire(c.ctx, c.tenant) != nil {
		return
	}
	defer lock.Release()
	if c.s.setAttached(c) {
		c.unsubscribe[group] = c.s.replicas.Subscribe(group, c.owner, subscriber{c, group, new(atomic.Bool), c.batchAllowance(group)})
	}
}

// startRead checks a query or admin request against the limits, and runs it on a new goroutine. run
// responds, unless it returns an error.
func (c *serverConn) startRead(r wire.Request, run func(context.Context, wire.Request) error) error {
	watch := 0
	if r.Op == wire.OpQuery && r.Query.IsWatch() {
		watch = 1
	}
	// A process can check each group in addition to its other reads, and a canceled check may
	// still be running here when the next one arrives.
	maxChecks := 2 * c.s.cluster.Groups
	c.mu.Lock()
	_, duplicate := c.reads[r.ID]
	// Watches have their own allowance. Only those beyond it count like other reads.
	others := len(c.reads) - min(c.watches+watch, protocol.MaxWatches)
	busy := others >= wire.MaxQueries+wire.MaxAdmins+maxChecks
	c.mu.Unlock()
	switch {
	case r.ID == 0 || duplicate:
		return fmt.Errorf("invalid read ID %d", r.ID)
	case !r.ValidRead():
		return fmt.Errorf("read %d is malformed or too large", r.ID)
	case busy:
		c.respond(outgoing{Response: wire.Response{ID: r.ID, Error: "too many concurrent reads"}})
		c.limitExcess()
		return nil
	}
	// The quota bounds the goroutines of watches. If they were also counted in c.buffered, several
	// tenants that keep to the quota could fill it, and lose their connections.
	size := r.Size()
	inQuota := watch == 1 && c.tenant.Member == 0
	if !inQuota {
		size += goroutineBytes
	} else if err := c.s.watches.Take(c.tenant, c.maySeeOtherTenants()); err != nil {
		c.respond(outgoing{Response: wire.Response{ID: r.ID, Error: err.Error(), OverQuota: true}, size: len(err.Error())})
		c.limitExcess()
		return nil
	}
	c.buffered.Add(size)
	ctx, cancel := context.WithCancel(c.ctx)
	c.mu.Lock()
	c.reads[r.ID] = cancel
	c.watches += watch
	c.mu.Unlock()
	c.wg.Go(func() {
		defer cancel()
		if err := run(ctx, r); err != nil { // also if it was canceled; see package wire
			c.respond(outgoing{Response: wire.Response{ID: r.ID, Error: err.Error()}})
		}
		if inQuota {
			c.s.watches.Return(c.tenant)
		}
		c.buffered.Add(-size)
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.reads, r.ID)
		c.watches -= watch
	})
	if r.Op == wire.OpAdmin || r.Query.IndexOnly() { // these take no turn
		c.limitExcess()
	}
	return nil
}

// cancelRead ends the read with the given ID. It returns false if there is none.
func (c *serverConn) cancelRead(id uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	cancel, ok := c.reads[id]
	if ok {
		cancel()
	}
	return ok
}

// query answers a query. It does all the waiting that the query needs before it takes its turn.
func (c *serverConn) query(ctx context.Context, r wire.Request) error {
	q := r.Query
	if denied := c.checkRead(c.policy.Load(), q); denied != "" {
		return c.inTurn(ctx, func() error {
			c.respond(outgoing{Response: wire.Response{ID: r.ID, Result: &protocol.Result{Denied: denied}}, size: len(denied)})
			return nil
		})
	}
	// This first query reads only the applied index. It returns once the replica is as recent as q
	// requires.
	caughtUp, err := c.s.replicas.Query(ctx, r.Group, protocol.Query{Linearizable: q.Linearizable, MinIndex: q.MinIndex})
	if err != nil {
		return err
	}
	// The router's check asks for nothing more, so its result is already known. If it took a turn,
	// it would wait for other reads, and a healthy member could fail it.
	if q.IndexOnly() {
		c.respond(outgoing{Response: wire.Response{ID: r.ID, Result: &caughtUp}, size: wire.ItemBytes})
		return nil
	}
	if q.IsWatch() {
		if err := c.s.replicas.WaitKey(ctx, r.Group, q.Key.Key, q.Key.Unchanged); err != nil {
			return err
		}
		q.Key = &protocol.KeyQuery{Key: q.Key.Key, MaxWaiters: q.Key.MaxWaiters}
	}
	// Nothing is left to wait for.
	q.Linearizable = false
	q.MinIndex = 0
	return c.inTurn(ctx, func() error {
		if err := c.s.evaluating.Acquire(ctx, c.tenant); err != nil {
			return err
		}
		start := time.Now()
		size, err := c.evaluate(r, q, caughtUp.Index)
		c.s.evaluating.Release()
		if size > smallBytes {
			c.chargeRead(time.Since(start))
		}
		return err
	})
}

// evaluate responds to r with the result of q, which has nothing to wait for, and returns its size.
// index is what the replica had applied before.
func (c *serverConn) evaluate(r wire.Request, q protocol.Query, index statemachine.Index) (size int, err error) {
	result, err := c.read(r.Group, q)
	if err != nil {
		return 0, err
	}
	// Since then, a membership change may have replaced the replica by an empty one. A process that
	// saw the log index decrease would conclude that committed entries were lost, and stop.
	if result.Index < index && result.Denied == "" {
		return 0, errBehind
	}
	encoded, err := cbor.Marshal(&result)
	if err != nil {
		return 0, err
	}
	c.respond(outgoing{Response: wire.Response{ID: r.ID}, result: encoded, size: len(encoded)})
	return len(encoded), nil
}

// inTurn calls read once the connection's earlier reads have had their turns, and the rate of its
// policy allows another.
//
// It also waits until little is left to write. Results can be large, and this way a connection
// buffers only one, and at most that one is ahead of the confirmation of a renewal.
func (c *serverConn) inTurn(ctx context.Context, read func() error) error {
	select {
	case c.readTurn <- struct{}{}:
		defer func() { <-c.readTurn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if err := c.waitForWriter(ctx, frameBytes); err != nil {
		return err
	}
	if err := c.limitRead(ctx); err != nil {
		return err
	}
	return read()
}

// respond queues a response. It does not block.
func (c *serverConn) respond(o outgoing) {
	o.size += wire.ItemBytes
	c.buffered.Add(o.size)
	c.unsent.Add(int64(o.size))
	c.mu.Lock()
	c.seq++ // also for a discarded response, so that the peer could detect the gap
	o.Seq = c.seq
	overflow := c.eventBytes > maxEventBytes
	if !overflow && c.ctx.Err() == nil {
		if o.Group != 0 && o.State == nil {
			c.eventBytes += o.size
		}
		c.queue = append(c.queue, o)
	}
	if overflow {
		// This response has been discarded. Cancel before unlocking: otherwise the writer could
		// empty the queue, and another call could then queue a response that follows the gap.
		c.cancel(fmt.Errorf("%w: client is not reading its events", errLimit))
	}
	c.mu.Unlock()
	if overflow {
		c.close(nil) // keeps the cause that was set above
	}
	wait.Notify(c.queued)
}

func (c *serverConn) writeLoop() error {
	for {
		select {
		case <-c.queued:
		case <-c.ctx.Done():
			return nil
		}
		c.mu.Lock()
		queue := c.queue
		c.queue = nil
		c.eventBytes = 0
		c.mu.Unlock()

		for len(queue) > 0 {
			var frame bytes.Buffer
			size := 0
			for len(queue) > 0 && frame.Len() < frameBytes {
				if err := c.encode(&frame, &queue[0]); err != nil {
					return err
				}
				size += queue[0].size
				queue[0] = outgoing{} // let the result be collected
				queue = queue[1:]
			}
			if err := c.stream.Send(frame.Bytes()); err != nil {
				return err
			}
			c.buffered.Add(-size - frame.Cap()) // undoes the charges of respond and encode
			c.unsent.Add(int64(-size))
			c.written.Broadcast()
		}
	}
}

// encode appends a response to frame and charges the connection for it.
func (c *serverConn) encode(frame *bytes.Buffer, o *outgoing) error {
	if o.latestCluster {
		c.clusterQueued.Store(false)
		o.Cluster = c.cluster()
	}
	o.PeerDelay = c.s.peerDelay()
	o.LowDisk = c.s.replicas.Accepting() != nil
	before := frame.Cap()
	err := wire.AppendResponse(frame, &o.Response, o.result)
	c.buffered.Add(frame.Cap() - before)
	return err
}

// subscriber is the protocol.Sink that forwards one group's changes.
type subscriber struct {
	c        *serverConn
	group    statemachine.GroupID
	reported *atomic.Bool // Leader has been called
	batches  *batchAllowance
}

func (s subscriber) Applied(index statemachine.Index, events []statemachine.Event) {
	s.batches.observe(events)
	for _, e := range events {
		applied, ok := e.(statemachine.Applied)
		if ok && applied.Dropped > 0 && s.c.s.Lose.Message(hooks.TruncationReport) {
			// A connection delivers all events in order, so an event is lost only with its
			// connection.
			s.c.close(errors.New("injected loss of an event"))
		}
	}
	wrapped, size := wire.WrapEvents(events)
	if !s.c.maySeeOtherTenants() {
		hideLargest(wrapped)
	}
	s.c.respond(outgoing{Response: wire.Response{Group: s.group, Index: index, Events: wrapped}, size: size})
}

// Installed sends state in pages of statePageSize requests, because a whole state may not fit in a
// frame. A state without requests takes one page. remote.Conn joins the pages.
func (s subscriber) Installed(state statemachine.SessionState) {
	s.batches.install(len(state.Requests))
	for more := true; more; {
		n := min(len(state.Requests), statePageSize)
		page := state
		page.Requests = state.Requests[:n]
		state.Requests = state.Requests[n:]
		more = len(state.Requests) > 0
		if more {
			page.Revoked = nil // the client reads it from the last page
		}
		size := (n + len(page.Revoked)) * stateBytes
		s.c.respond(outgoing{Response: wire.Response{Group: s.group, State: &page, More: more}, size: size})
	}
}
