// Package remote implements protocol.Member over a connection to another process, in the
// protocol of package wire.
package remote

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	// Limits on the estimated size of the requests that wait to be written. The transport ends a
	// stream that makes no progress, but a member could read slowly forever. Above the first limit,
	// proposals are dropped, and the session resends them. Other requests cannot be dropped, so the
	// second limit ends the connection.
	maxQueuedProposalBytes = 16 << 20
	maxQueuedBytes         = 32 << 20

	// maxPagedRequests limits the requests in the incomplete session states of a connection. It is
	// twice what sessions in all of 32 groups can have.
	maxPagedRequests = 4 << 20

	// answerSlack allows for slow links in the time that a member has to answer a canceled read.
	answerSlack = 20 * time.Second
)

// Conn is a connection to a member. It implements protocol.Member and is
// safe for concurrent use. Only Run, Query, Admin and WaitExpiring block.
type Conn struct {
	Node    statemachine.NodeID // the member's authenticated ID
	Cluster protocol.Cluster    // as of the handshake
	Address string              // as dialed

	stream   *netstream.Stream
	ctx      context.Context // canceled by Close
	cancel   context.CancelCauseFunc
	lowDisk  atomic.Bool
	expiring atomic.Bool

	queue       *wait.Queue[wire.Request]
	queuedBytes atomic.Int64 // of the requests that have not been written; see send

	monitor *monitor // set by Monitor

	firstPeerDelay time.Duration       // as of the handshake
	onPeerDelay    func(time.Duration) // set by ReportPeerDelay; may be nil

	queries, admins chan struct{} // semaphores
	onCredit        sync.Map      // the last argument of RequestCredit, by group

	mu     sync.Mutex
	lastID uint64
	reads  map[uint64]chan wire.Response // queries and admin requests in progress, by ID
	// pingID is the ID of the unanswered ping, or 0.
	pingID   uint64
	pingSent time.Time
	// unanswered ends the connection. It is set from when a read is canceled until any read is
	// answered, or a large state makes progress.
	unanswered *time.Timer
	// nextPageBy holds, for each group whose state is awaited or was large, the time by which its
	// next page is expected. See ReceivingState.
	nextPageBy map[statemachine.GroupID]time.Time
}

var (
	errInvalidCluster = fmt.Errorf("%w: invalid cluster description", wire.ErrProtocol)
	errNotReading     = fmt.Errorf("%w: member is not reading its requests", netstream.ErrUnreachable)
	errNotAnswering   = fmt.Errorf("%w: member is not answering requests", netstream.ErrUnreachable)
)

// Dial connects to the member at address. ctx applies only to the handshake. The
// caller must call Run or Close.
func Dial(ctx context.Context, endpoint *netstream.Endpoint, address string, secret wire.Secret, instance string) (*Conn, error) {
	hello := wire.Encode(wire.Hello{Secret: secret, Instance: instance})
	stream, reply, err := endpoint.Dial(ctx, address, protocol.ServiceRelay, hello)
	if err != nil {
		return nil, err
	}
	var w wire.Welcome
	err = wire.Decode(reply, &w)
	switch {
	case err != nil:
		// Returned below. The fields of w are not valid.
	case w.Denied:
		err = catalog.ErrPermissionDenied.Errorf("%s", w.Error)
	case w.OverQuota:
		err = fmt.Errorf("%w by the member: %s", protocol.ErrOverQuota, w.Error)
	case !w.Outage.IsZero():
		err = protocol.OutageError(w.Outage)
	case w.Error != "":
		err = errors.New(w.Error)
	case !w.Cluster.Valid():
		err = errInvalidCluster
	}
	if err != nil {
		stream.Close()
		return nil, err
	}
	c := &Conn{
		Node:    statemachine.NodeID(stream.Peer().Node),
		Cluster: w.Cluster,
		Address: address,
		stream:  stream,
		queue:   wait.NewQueue[wire.Request](),
		queries: make(chan struct{}, wire.MaxQueries),
		admins:  make(chan struct{}, wire.MaxAdmins),
		reads:   map[uint64]chan wire.Response{},

		firstPeerDelay: w.PeerDelay,
		nextPageBy:     map[statemachine.GroupID]time.Time{},
	}
	c.ctx, c.cancel = context.WithCancelCause(context.Background())
	return c, nil
}

// ReportPeerDelay passes the PeerDelay of the handshake, and of each response, to report, which
// must not block. It must not be called after Run.
func (c *Conn) ReportPeerDelay(report func(time.Duration)) {
	c.onPeerDelay = report
	report(c.firstPeerDelay)
}

// Run exchanges messages until the connection fails or is closed. It calls the
// sinks and onCluster on the caller's goroutine.
func (c *Conn) Run(sink func(statemachine.GroupID) protocol.Sink, onCluster func(protocol.Cluster)) {
	var wg sync.WaitGroup
	wg.Go(func() { c.fail(c.writeLoop()) })
	c.fail(c.readLoop(sink, onCluster))
	wg.Wait()
}

// Close closes the connection.
func (c *Conn) Close() { c.fail(netstream.ErrClosed) }

func (c *Conn) fail(cause error) {
	c.cancel(cause)
	c.stream.Close()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopUnansweredLocked()
}

// WaitExpiring is like netstream.Stream.WaitExpiring.
func (c *Conn) WaitExpiring() bool {
	if !c.stream.WaitExpiring() {
		return false
	}
	c.expiring.Store(true)
	return true
}

// Expiring reports whether WaitExpiring has returned true.
func (c *Conn) Expiring() bool { return c.expiring.Load() }

// RoundTrip returns an estimate of the round-trip time to the member.
func (c *Conn) RoundTrip() time.Duration { return c.stream.RoundTrip() }

// Done returns a channel that is closed when the connection ends.
func (c *Conn) Done() <-chan struct{} { return c.ctx.Done() }

// Err returns why the connection ended, or nil.
func (c *Conn) Err() error { return context.Cause(c.ctx) }

// Attach subscribes to the state and events of this process's session in a group.
func (c *Conn) Attach(group statemachine.GroupID) {
	c.mu.Lock()
	c.nextPageBy[group] = time.Now().Add(c.Cluster.ElectionTimeout / 2)
	c.mu.Unlock()
	c.send(wire.Request{Op: wire.OpAttach, Group: group})
}

// ReceivingState reports whether the member's responses may be late because of a session's state.
// The member first copies the state and then sends its pages, and answers nothing else meanwhile.
//
// The member has half an election timeout for the first page, and a whole one for each further
// page. The result also remains true for that long after the last of several pages, so that the
// responses behind them can arrive.
func (c *Conn) ReceivingState() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, deadline := range c.nextPageBy {
		if time.Now().Before(deadline) {
			return c.ctx.Err() == nil
		}
	}
	return false
}

// pageArrived records a page of a group's state, which is one of several or the only one.
func (c *Conn) pageArrived(group statemachine.GroupID, several bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !several {
		delete(c.nextPageBy, group)
		return
	}
	c.nextPageBy[group] = time.Now().Add(c.Cluster.ElectionTimeout)
	c.stopUnansweredLocked() // the answer is behind the remaining pages
}

// Detach reverses Attach. Events that are in transit are still delivered.
func (c *Conn) Detach(group statemachine.GroupID) {
	c.send(wire.Request{Op: wire.OpDetach, Group: group})
}

// Propose implements protocol.Member. The protocol does not report failed proposals, so it
// never calls failed.
func (c *Conn) Propose(group statemachine.GroupID, batch []byte, _ time.Duration, _ func()) {
	c.ProposeWithin(group, batch, 0)
}

// ProposeWithin is like Propose, but lets the member hold back the batch for up to delay.
func (c *Conn) ProposeWithin(group statemachine.GroupID, batch []byte, delay time.Duration) {
	c.send(wire.Request{Op: wire.OpPropose, Group: group, Batch: batch, Delay: delay})
}

// RequestCredit implements protocol.Member.
func (c *Conn) RequestCredit(group statemachine.GroupID, onCredit func(protocol.Credit)) {
	c.onCredit.Store(group, onCredit)
	c.send(wire.Request{Op: wire.OpCredit, Group: group})
}

// Accepting implements protocol.Member. It reflects the member's last response.
func (c *Conn) Accepting() error {
	if c.lowDisk.Load() {
		return fmt.Errorf("%s: %w", c.Label(), protocol.ErrDiskSpace)
	}
	return nil
}

// Query implements protocol.Member.
func (c *Conn) Query(ctx context.Context, group statemachine.GroupID, q protocol.Query) (protocol.Result, error) {
	// Two kinds of query take no slot of the semaphore. The router's check reads only the applied
	// index: if it waited behind slow reads, a healthy member would fail it. A watch lasts until
	// its key changes: if it held a slot, a few hundred watches would block all other reads.
	semaphore := c.queries
	if q.IndexOnly() || q.IsWatch() {
		semaphore = nil
	}
	response, err := c.call(ctx, semaphore, wire.Request{Op: wire.OpQuery, Group: group, Query: q})
	if err != nil || response.Result == nil {
		return protocol.Result{}, err
	}
	return *response.Result, nil
}

// Admin implements protocol.Member.
func (c *Conn) Admin(ctx context.Context, r protocol.AdminRequest) (protocol.AdminResult, error) {
	response, err := c.call(ctx, c.admins, wire.Request{Op: wire.OpAdmin, Group: catalog.StorageGroup, Admin: &r})
	if err != nil || response.Admin == nil {
		return protocol.AdminResult{}, cmp.Or(err, wire.ErrProtocol)
	}
	return *response.Admin, nil
}

// call sends a request and waits for its response. It holds a slot of semaphore meanwhile,
// unless that is nil.
func (c *Conn) call(ctx context.Context, semaphore chan struct{}, r wire.Request) (wire.Response, error) {
	if semaphore != nil {
		select {
		case semaphore <- struct{}{}:
			defer func() { <-semaphore }()
		case <-ctx.Done():
			return wire.Response{}, ctx.Err()
		case <-c.Done():
			return wire.Response{}, c.Err()
		}
	}
	responses := make(chan wire.Response, 1)
	c.mu.Lock()
	c.lastID++
	r.ID = c.lastID
	c.reads[r.ID] = responses
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.reads, r.ID)
	}()

	c.send(r)
	select {
	case response := <-responses:
		if response.OverQuota {
			return wire.Response{}, fmt.Errorf("%w by %s: %s", protocol.ErrOverQuota, c.Label(), response.Error)
		}
		if response.Error != "" {
			return wire.Response{}, fmt.Errorf("%s: %s", c.Label(), response.Error)
		}
		return response, nil
	case <-ctx.Done():
		c.cancelRead(r)
		return wire.Response{}, ctx.Err()
	case <-c.Done():
		return wire.Response{}, c.Err()
	}
}

// cancelRead asks the member to end a read, and ends the connection unless an answer follows.
//
// The transport's empty frames show only that the member's process is running. Suppose that it has
// stopped serving this connection. The router's checks time out, and it switches to another member.
// But it would never replace a connection that stays open, so it could not use this member again,
// even if it were the only one left. A slow read proves nothing, because it may be waiting for a
// quorum. A canceled one has nothing to wait for.
func (c *Conn) cancelRead(r wire.Request) {
	c.send(wire.Request{Op: wire.OpCancel, Group: r.Group, ID: r.ID})
	c.mu.Lock()
	defer c.mu.Unlock()
	_, pending := c.reads[r.ID]
	if pending && c.unanswered == nil && c.ctx.Err() == nil {
		// A description of the cluster is shared, and so runs to its timeout even if it is
		// canceled.
		timeout := protocol.ResponseTimeout(c.Cluster.ElectionTimeout) + answerSlack
		c.unanswered = time.AfterFunc(timeout, func() { c.fail(errNotAnswering) })
	}
}

func (c *Conn) stopUnansweredLocked() {
	if c.unanswered != nil {
		c.unanswered.Stop()
		c.unanswered = nil
	}
}

// send queues a request. It drops the request if the connection has ended, or the queue is full.
func (c *Conn) send(r wire.Request) {
	if c.ctx.Err() != nil {
		return
	}
	size := int64(r.Size())
	switch queued := c.queuedBytes.Add(size); {
	case r.Op == wire.OpPropose && queued > maxQueuedProposalBytes:
		c.queuedBytes.Add(-size)
	case queued > maxQueuedBytes:
		c.fail(errNotReading)
	default:
		c.queue.Put(r)
	}
}

func (c *Conn) writeLoop() error {
	for {
		select {
		case <-c.queue.Ready():
		case <-c.Done():
			return nil
		}
		requests := c.queue.Take()
		for i := range requests {
			if err := wire.Send(c.stream, &requests[i]); err != nil {
				return err
			}
			c.queuedBytes.Add(-int64(requests[i].Size()))
			requests[i] = wire.Request{} // let the batch be collected
		}
	}
}

// readLoop decodes the responses and passes each to its receiver, until the connection fails.
func (c *Conn) readLoop(sink func(statemachine.GroupID) protocol.Sink, onCluster func(protocol.Cluster)) error {
	reader := &responseReader{conn: c, sink: sink, onCluster: onCluster, pages: map[statemachine.GroupID][]page{}}
	for {
		frame, err := c.stream.Receive(netstream.MaxFrameBytes, nil)
		if err != nil {
			return err
		}
		if err := wire.DecodeResponses(frame, reader.handle); err != nil {
			return err
		}
	}
}

// responseReader is the state of readLoop.
type responseReader struct {
	conn      *Conn
	sink      func(statemachine.GroupID) protocol.Sink
	onCluster func(protocol.Cluster)

	seq   uint64                          // of the last response
	pages map[statemachine.GroupID][]page // of incomplete states
	paged int                             // requests in pages
}

// page is the part of a session's requests that one response holds.
type page = []statemachine.RequestState

func (rr *responseReader) handle(r *wire.Response) error {
	c := rr.conn
	rr.seq++
	if r.Seq != rr.seq {
		return fmt.Errorf("%w: got response %d, want %d", wire.ErrProtocol, r.Seq, rr.seq)
	}
	c.lowDisk.Store(r.LowDisk)
	if c.onPeerDelay != nil {
		c.onPeerDelay(r.PeerDelay)
	}
	switch {
	case r.Group > statemachine.GroupID(c.Cluster.Groups):
		return fmt.Errorf("%w: unknown group %d", wire.ErrProtocol, r.Group)
	case r.Cluster != nil:
		if !r.Cluster.Valid() || r.Cluster.ID != c.Cluster.ID || r.Cluster.Groups != c.Cluster.Groups {
			return errInvalidCluster
		}
		rr.onCluster(*r.Cluster)
	case r.Group == 0:
		// The answer to a query, an admin request or a ping.
		c.deliver(r)
	case r.State != nil:
		return rr.addPage(r)
	case r.Credit != nil:
		if onCredit, ok := c.onCredit.Load(r.Group); ok {
			onCredit.(func(protocol.Credit))(*r.Credit)
		}
	case r.Leader != nil:
		rr.sink(r.Group).Leader(*r.Leader)
	case len(r.Events) > 0:
		events, err := wire.UnwrapEvents(r.Events)
		if err != nil {
			return err
		}
		rr.sink(r.Group).Applied(r.Index, events)
	}
	return nil
}

// addPage joins the responses in which a session's state arrives, and calls the sink at the last.
func (rr *responseReader) addPage(r *wire.Response) error {
	rr.paged += len(r.State.Requests)
	if rr.paged > maxPagedRequests {
		return fmt.Errorf("%w: session state has more than %d requests", wire.ErrProtocol, maxPagedRequests)
	}
	if r.More && len(r.State.Requests) == 0 {
		return fmt.Errorf("%w: session state has an empty page", wire.ErrProtocol)
	}
	pages := append(rr.pages[r.Group], r.State.Requests)
	rr.conn.pageArrived(r.Group, r.More || len(pages) > 1)
	if r.More {
		rr.pages[r.Group] = pages
		return nil
	}
	delete(rr.pages, r.Group)
	r.State.Requests = slices.Concat(pages...)
	rr.paged -= len(r.State.Requests)
	rr.sink(r.Group).Installed(*r.State)
	return nil
}

// deliver passes a response to its query or admin request, unless that has been canceled. It
// passes the answer to a ping to the monitor.
func (c *Conn) deliver(r *wire.Response) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.pingID != 0 && r.ID == c.pingID {
		c.pingID = 0
		c.monitor.answered(time.Since(c.pingSent), c.RoundTrip())
		return
	}
	c.stopUnansweredLocked()
	if responses, pending := c.reads[r.ID]; pending {
		delete(c.reads, r.ID)
		responses <- *r // has room, because this is the only send
	}
}

// Label names the member for people. One that has been removed is known only by its address.
func (c *Conn) Label() string { return cmp.Or(c.Cluster.Names[c.Node], c.Address) }
