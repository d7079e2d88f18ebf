package relay

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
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

	statePageSize = 4096 // requests
	scanPageSize  = 256  // holders plus waiters

	// Estimates of memory use.
	stateBytes     = 40        // a request in a session's state
	goroutineBytes = 8 << 10   // a proposal or query in progress
	scanBytes      = 128 << 10 // a scan in progress
	statusBytes    = 64 << 10  // a description of the cluster
)

// serverConn is the server's end of a connection. It has one goroutine that reads
// requests, one that writes responses, and one for each read in progress or proposal
// that waits for a slot.
type serverConn struct {
	s       *Server
	stream  transport.Stream
	process statemachine.Process
	owner   statemachine.Owner

	ctx    context.Context // canceled by close, under mu
	cancel context.CancelCauseFunc
	wg     sync.WaitGroup

	unsubscribe     map[statemachine.GroupID]func()        // accessed only by the reader
	submitted       map[statemachine.GroupID]chan struct{} // see submit; accessed only by the reader
	proposals       []atomic.Int32                         // in progress, indexed by group - 1
	buffered        atomic.Int64                           // share of Server.buffered; changed under mu
	unsent          atomic.Int64                           // estimated size of the responses not yet written
	clusterQueued   atomic.Bool                            // a description of the cluster is in queue
	queued, written chan struct{}

	mu         sync.Mutex
	queue      []outgoing
	seq        uint64
	eventBytes int // size of the changes in queue, except for states
	reads      map[uint64]read
	watches    int // reads that wait for a key to change
}

// outgoing is a queued response.
type outgoing struct {
	wire.Response
	size int
	// evaluate, if set, fills in the response just before it is written. Read results
	// can be large, and this way a connection buffers only one at a time.
	evaluate func(*wire.Response) error
}

// read is a query or scan in progress.
type read struct {
	cancel context.CancelFunc
	next   chan struct{}
}

func newServerConn(s *Server, stream transport.Stream) *serverConn {
	peer := stream.Peer()
	c := &serverConn{
		s:           s,
		stream:      stream,
		process:     statemachine.Process{Node: statemachine.NodeID(peer.Node), Client: peer.Client},
		unsubscribe: map[statemachine.GroupID]func(){},
		submitted:   map[statemachine.GroupID]chan struct{}{},
		proposals:   make([]atomic.Int32, s.cluster.Groups),
		queued:      make(chan struct{}, 1),
		written:     make(chan struct{}, 1),
		reads:       map[uint64]read{},
	}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c
}

func (c *serverConn) serve() {
	err := c.handshake()
	if err == nil {
		c.wg.Go(func() { c.close(c.writeLoop()) })
		err = c.readLoop()
	}
	c.close(err)
	for _, cancel := range c.unsubscribe {
		cancel()
	}
	c.wg.Wait()
}

// close ends the connection and discards its responses. It does not block.
func (c *serverConn) close(cause error) {
	c.mu.Lock()
	c.cancel(cause)
	c.queue = nil
	c.s.buffered.Add(-c.buffered.Swap(0))
	c.mu.Unlock()
	_ = c.stream.Close()
}

// charge adjusts the memory attributed to the connection, which may close it.
func (c *serverConn) charge(bytes int) {
	c.mu.Lock()
	if c.ctx.Err() == nil {
		c.buffered.Add(int64(bytes))
		c.s.buffered.Add(int64(bytes))
	}
	c.mu.Unlock()
	c.s.enforceBufferLimit()
}

func (c *serverConn) handshake() error {
	h, err := receiveHello(c.stream, helloTimeout)
	switch {
	case wire.OtherVersion(h.Version, err):
		_ = wire.Send(c.stream, wire.Welcome{Version: wire.Version})
		return fmt.Errorf("%w: client has protocol version %d, member has %d", wire.ErrProtocol, h.Version, wire.Version)
	case err != nil:
		return err
	case len(c.process.Client) > statemachine.MaxNameBytes:
		return fmt.Errorf("%w: client name is longer than %d bytes", wire.ErrProtocol, statemachine.MaxNameBytes)
	case !protocol.ValidInstance(h.Instance):
		return fmt.Errorf("%w: invalid instance name", wire.ErrProtocol)
	}
	c.owner, c.process.Instance = h.Secret.Owner(), h.Instance
	return wire.Send(c.stream, wire.Welcome{Version: wire.Version, Cluster: *c.s.latest.Load()})
}

func (c *serverConn) readLoop() error {
	for c.ctx.Err() == nil {
		if c.unsent.Load() > pauseBytes {
			select {
			case <-c.written:
			case <-c.ctx.Done():
			}
			continue
		}
		var r wire.Request
		if err := wire.Receive(c.stream, wire.MaxRequestBytes, &r); err != nil {
			return err
		}
		if err := c.handle(r); err != nil {
			return fmt.Errorf("%w: %w", wire.ErrProtocol, err)
		}
	}
	return nil
}

func (c *serverConn) handle(r wire.Request) error {
	if r.Op != wire.OpPing && (r.Group < 1 || r.Group > statemachine.GroupID(c.s.cluster.Groups)) {
		return fmt.Errorf("unknown group %d", r.Group)
	}
	switch r.Op {
	case wire.OpPing:
		c.respond(outgoing{})
	case wire.OpAttach:
		c.attach(r.Group)
	case wire.OpDetach:
		if cancel := c.unsubscribe[r.Group]; cancel != nil {
			cancel()
		}
	case wire.OpPropose:
		return c.propose(r.Group, r.Batch)
	case wire.OpQuery:
		return c.startRead(r, goroutineBytes, c.query)
	case wire.OpScan:
		return c.startRead(r, scanBytes, c.scan)
	case wire.OpAdmin:
		return c.startRead(r, goroutineBytes, c.admin)
	case wire.OpNext, wire.OpCancel:
		c.mu.Lock()
		defer c.mu.Unlock()
		if read, ok := c.reads[r.ID]; ok && r.Op == wire.OpNext {
			wait.Notify(read.next)
		} else if ok {
			read.cancel()
		}
	default:
		return fmt.Errorf("unknown request type %d", r.Op)
	}
	return nil
}

// attach subscribes to a group. Attaches to one group run one at a time, so that a
// replaced connection cannot take the subscription from its successor, and so that
// the apply loop does not wait for many states to be copied.
func (c *serverConn) attach(group statemachine.GroupID) {
	select {
	case c.s.attaching[group-1] <- struct{}{}:
		defer func() { <-c.s.attaching[group-1] }()
		if c.s.setAttached(c) {
			c.unsubscribe[group] = c.s.replicas.Subscribe(group, c.owner, subscriber{c, group})
		}
	case <-c.ctx.Done():
	}
}

func (c *serverConn) propose(group statemachine.GroupID, batch []byte) error {
	entry, err := c.s.checkBatch(c.owner, c.process, group, batch)
	if err != nil {
		return err
	}
	size, inflight := goroutineBytes+len(entry), &c.proposals[group-1]
	done := func() {
		inflight.Add(-1)
		c.charge(-size)
	}
	c.charge(size)
	if inflight.Add(1) > wire.MaxProposals {
		done()
	} else {
		c.submit(group, entry, done)
	}
	return nil
}

// submit proposes entry once its window has a slot. It does not block. Entries keep
// their order, because a batch that is overtaken has no effect: c.submitted holds a
// channel that is closed when the group's last waiting entry has been proposed.
func (c *serverConn) submit(group statemachine.GroupID, entry []byte, done func()) {
	w := c.s.windows[group-1].forSize(len(entry))
	propose := func() {
		c.s.replicas.Propose(group, entry, c.s.cluster.ElectionTimeout, func(err error) {
			w.release(err)
			done()
		})
	}
	select {
	case <-c.submitted[group]:
		delete(c.submitted, group)
	default:
	}
	previous := c.submitted[group]
	if previous == nil && w.tryAcquire() {
		propose()
		return
	}
	submitted := make(chan struct{})
	c.submitted[group] = submitted
	c.wg.Go(func() {
		defer close(submitted)
		if previous != nil {
			<-previous
		}
		err := w.acquire(c.ctx, func() error {
			_, err := c.s.replicas.Query(c.ctx, group, protocol.Query{Linearizable: true})
			return err
		})
		if err != nil {
			done()
			return
		}
		propose()
	})
}

// startRead runs a query or scan on its own goroutine.
func (c *serverConn) startRead(r wire.Request, size int, run func(context.Context, wire.Request, <-chan struct{}) error) error {
	size += stateBytes * len(r.Query.WaitQueues)
	watch := 0
	if r.Op == wire.OpQuery && r.Query.Unchanged != 0 && r.Query.List == nil {
		watch = 1
	}
	c.mu.Lock()
	_, duplicate := c.reads[r.ID]
	others := len(c.reads) - min(c.watches+watch, protocol.MaxWatches)
	busy := others >= wire.MaxQueries+wire.MaxScans+2*c.s.cluster.Groups // each group may be probed as well
	c.mu.Unlock()
	switch {
	case r.ID == 0 || duplicate:
		return fmt.Errorf("invalid read ID %d", r.ID)
	case !r.ValidRead():
		return fmt.Errorf("read %d is malformed or too large", r.ID)
	case busy:
		c.respond(outgoing{Response: wire.Response{ID: r.ID, Error: "too many concurrent reads"}})
		return nil
	}
	r.Query.MaxWaiters = min(max(0, r.Query.MaxWaiters), wire.MaxWaiters)
	ctx, cancel := context.WithCancel(c.ctx)
	next := make(chan struct{}, 1)
	c.mu.Lock()
	c.reads[r.ID] = read{cancel, next}
	c.watches += watch
	c.mu.Unlock()
	c.charge(size)
	c.wg.Go(func() {
		if err := run(ctx, r, next); err != nil && ctx.Err() == nil {
			c.respond(outgoing{Response: wire.Response{ID: r.ID, Error: err.Error()}})
		}
		cancel()
		c.charge(-size)
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.reads, r.ID)
		c.watches -= watch
	})
	return nil
}

// query waits until the replica is recent enough, and leaves the read itself to the
// writer.
func (c *serverConn) query(ctx context.Context, r wire.Request, _ <-chan struct{}) error {
	q := r.Query
	barrier, err := c.s.replicas.Query(ctx, r.Group, protocol.Query{Linearizable: q.Linearizable, MinIndex: q.MinIndex})
	if err != nil {
		return err
	}
	if q.IsBarrier() { // probes must not wait behind the reads of other connections
		c.respond(outgoing{Response: wire.Response{ID: r.ID, Result: &barrier}, size: wire.ItemBytes})
		return nil
	}
	q.Linearizable, q.MinIndex = false, 0
	if q.List != nil {
		return c.list(ctx, r.ID, r.Group, protocol.Query{List: q.List, MinIndex: barrier.Index})
	}
	if q.Unchanged != 0 {
		if err := c.s.replicas.WaitKey(ctx, r.Group, q.Key, q.Unchanged); err != nil {
			return err
		}
		q.Unchanged = 0
	}
	c.respond(outgoing{wire.Response{ID: r.ID}, wire.ItemBytes + len(q.Key) + len(q.RequestID) + stateBytes*len(q.WaitQueues), func(resp *wire.Response) error {
		result, err := c.readKey(r.Group, q)
		if err == nil && result.Index < barrier.Index {
			return errBehind // the peer would conclude that committed entries were lost
		}
		resp.Result = &result
		return err
	}})
	return nil
}

func (c *serverConn) list(ctx context.Context, id uint64, group statemachine.GroupID, q protocol.Query) error {
	select {
	case c.s.listing <- struct{}{}:
		defer func() { <-c.s.listing }()
	case <-ctx.Done():
		return ctx.Err()
	}
	result, err := c.s.replicas.Query(ctx, group, q)
	if err == nil {
		c.respond(outgoing{Response: wire.Response{ID: id, Result: &result}, size: len(result.List) * statemachine.MaxKeyBytes})
	}
	return err
}

// scan sends the group's keys one page at a time, as the peer asks for them.
func (c *serverConn) scan(ctx context.Context, r wire.Request, next <-chan struct{}) error {
	respond := func(keys []string, more bool) {
		c.respond(outgoing{wire.Response{ID: r.ID, More: more}, len(keys) * wire.ItemBytes, func(resp *wire.Response) error {
			budget := wire.MaxWaiters + scanPageSize // the queues may have grown since they were counted
			holders := statemachine.MaxListedHolders + scanPageSize
			for _, key := range keys {
				result, err := c.readKey(r.Group, protocol.Query{Key: key, MaxWaiters: min(r.Query.MaxWaiters, budget)})
				if err != nil {
					return err
				}
				k := result.Key
				if n := max(1, holders); n < len(k.Holders) {
					k.Unlisted += len(k.Holders) - n
					k.Holders = slices.Clone(k.Holders[:n])
				}
				if result.Found {
					resp.Keys = append(resp.Keys, k)
					budget -= len(k.Queue)
					holders -= len(k.Holders)
				}
			}
			return nil
		}})
	}
	var keys []string
	items := 0
	err := c.s.replicas.Scan(ctx, r.Group, 0, func(k protocol.Key) bool {
		keys = append(keys, k.Key)
		if items += max(1, len(k.Holders)) + min(k.Waiters, r.Query.MaxWaiters); items >= scanPageSize {
			respond(keys, true)
			keys, items = nil, 0
			select {
			case <-next:
			case <-ctx.Done():
			}
		}
		return ctx.Err() == nil
	})
	if err == nil {
		respond(keys, false)
	}
	return err
}

// readKey runs a query that does not block.
func (c *serverConn) readKey(group statemachine.GroupID, q protocol.Query) (protocol.Result, error) {
	result, err := c.s.replicas.Query(c.ctx, group, q)
	for i := range result.Key.Queue {
		result.Key.Queue[i].Claims = nil // large, and not part of the public API
	}
	return result, err
}

// respond queues a response. It does not block.
func (c *serverConn) respond(o outgoing) {
	o.size += wire.ItemBytes
	c.charge(o.size)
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
		// Cancel before unlocking, so that no later response can follow the gap.
		c.cancel(fmt.Errorf("%w: client is not reading its events", errLimit))
	}
	c.mu.Unlock()
	if overflow {
		c.close(nil)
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
		c.queue, c.eventBytes = nil, 0
		c.mu.Unlock()

		for len(queue) > 0 {
			var frame bytes.Buffer
			size := 0
			for ; len(queue) > 0 && frame.Len() < frameBytes; queue = queue[1:] {
				if err := c.encode(&frame, &queue[0]); err != nil {
					return err
				}
				size += queue[0].size
				queue[0] = outgoing{}
			}
			if err := c.stream.Send(frame.Bytes()); err != nil {
				return err
			}
			c.charge(-size - frame.Cap())
			c.unsent.Add(int64(-size))
			wait.Notify(c.written)
		}
	}
}

// encode appends a response to frame and charges the connection for it.
func (c *serverConn) encode(frame *bytes.Buffer, o *outgoing) error {
	if o.evaluate != nil {
		select {
		case c.s.evaluating <- struct{}{}:
			defer func() { <-c.s.evaluating }()
		case <-c.ctx.Done():
			return c.ctx.Err()
		}
		if err := o.evaluate(&o.Response); err != nil {
			o.Error = err.Error()
		}
	}
	o.LowDisk = c.s.replicas.Accepting() != nil
	before := frame.Cap()
	err := cbor.MarshalToBuffer(&o.Response, frame)
	c.charge(frame.Cap() - before)
	return err
}

// subscriber is the protocol.Sink that forwards one group's changes.
type subscriber struct {
	c     *serverConn
	group statemachine.GroupID
}

func (s subscriber) Applied(index statemachine.Index, events []statemachine.Event) {
	wrapped, size := wire.WrapEvents(events)
	s.c.respond(outgoing{Response: wire.Response{Group: s.group, Index: index, Events: wrapped}, size: size})
}

func (s subscriber) Installed(state statemachine.SessionState) {
	for more := true; more; {
		page, n := state, min(len(state.Requests), statePageSize)
		page.Requests, state.Requests = state.Requests[:n], state.Requests[n:]
		more = len(state.Requests) > 0
		if more {
			page.Revoked = nil // the client reads it from the last page
		}
		size := (n + len(page.Revoked)) * stateBytes
		s.c.respond(outgoing{Response: wire.Response{Group: s.group, State: &page, More: more}, size: size})
	}
}

func (s subscriber) Leader(info protocol.LeaderInfo) {
	s.c.respond(outgoing{Response: wire.Response{Group: s.group, Leader: &info}})
}
