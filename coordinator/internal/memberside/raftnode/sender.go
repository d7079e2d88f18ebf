package raftnode

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	// sideQueueFrames is the number of frames of side messages that can wait for one peer.
	sideQueueFrames = 16
	// maxBackoffTicks is half an election timeout, so that a restarted peer receives a heartbeat
	// before it campaigns.
	maxBackoffTicks = electionTicks / 2
)

// senders holds one sender for each peer. It is safe for concurrent use.
//
// They are indexed by address, as Dragonboat's queues are, so a peer that moves gets a new one.
type senders struct {
	cfg        Config
	deployment uint64
	// onLoss is called when frames to an address may have been lost. It must not block.
	onLoss func(address string)

	ctx     context.Context // canceled by close, or earlier by raftTransport.GetConnection
	cancel  context.CancelFunc
	running sync.WaitGroup // one goroutine for each sender, which waits for that sender's dials

	mu        sync.Mutex
	byAddress map[string]*sender
}

func newSenders(cfg Config, onLoss func(address string)) *senders {
	ss := &senders{
		cfg:        cfg,
		deployment: cfg.deploymentID(),
		onLoss:     onLoss,
		byAddress:  map[string]*sender{},
	}
	ss.ctx, ss.cancel = context.WithCancel(context.Background())
	return ss
}

// get returns the sender for an address, and creates it if necessary.
func (ss *senders) get(address string) *sender {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	return ss.getLocked(address)
}

// hold is like get, but stopUnused does not stop the sender until release has been called.
func (ss *senders) hold(address string) (s *sender, release func()) {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	s = ss.getLocked(address)
	s.holds++
	return s, func() {
		ss.mu.Lock()
		defer ss.mu.Unlock()
		s.holds--
		s.used = true
	}
}

func (ss *senders) getLocked(address string) *sender {
	s := ss.byAddress[address]
	if s == nil {
		tick := ss.cfg.timing().tick()
		s = &sender{
			owner:   ss,
			address: address,
			queue:   make(chan []byte, sideQueueFrames),
			backoff: wait.Backoff{Base: tick, Limit: maxBackoffTicks * tick},
		}
		s.ctx, s.cancel = context.WithCancel(ss.ctx)
		ss.byAddress[address] = s
		if ss.ctx.Err() == nil {
			ss.running.Go(s.run)
		}
	}
	s.used = true
	return s
}

// stopUnused stops the senders that are not held and have not been used since the last call. It
// does not block.
func (ss *senders) stopUnused() {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	for address, s := range ss.byAddress {
		if !s.used && s.holds == 0 {
			s.cancel()
			delete(ss.byAddress, address)
		}
		s.used = false
	}
}

// roundTrip returns the longest round-trip time of the open streams, as measured by their
// handshakes. It is at most the election timeout, because Raft cannot work with a longer one.
func (ss *senders) roundTrip() time.Duration {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	var longest time.Duration
	for _, s := range ss.byAddress {
		longest = max(longest, time.Duration(s.roundTrip.Load()))
	}
	return min(longest, ss.cfg.ElectionTimeout)
}

// close stops all senders and waits for them. Later frames are dropped.
func (ss *senders) close() {
	// getLocked checks ss.ctx and starts a goroutine under the lock, so none starts during Wait.
	// That also holds if ss.ctx has already been canceled without the lock.
	ss.mu.Lock()
	ss.cancel()
	ss.mu.Unlock()
	ss.running.Wait()
}

// outbox collects side messages of one type by recipient.
type outbox[M SideMessage] map[statemachine.NodeID][]M

func (o outbox[M]) add(to statemachine.NodeID, m M) { o[to] = append(o[to], m) }

// send queues one frame for each recipient. It does not block: it drops the frame if the recipient
// is unknown or its queue is full.
func (o outbox[M]) send(ss *senders) {
	for node, messages := range o {
		address, err := ss.cfg.Resolve(node)
		if err != nil {
			continue
		}
		frame := EncodeSideBatch(SideBatch[M]{Deployment: ss.deployment, Messages: messages})
		select {
		case ss.get(address).queue <- frame:
		default:
		}
	}
}

// routeTo addresses a side message from r to another replica of its group.
func (r *replica) routeTo(to catalog.ReplicaID) Route {
	return Route{Group: r.group, From: r.id, To: to}
}

// sender keeps a stream to one peer, and sends both Raft's messages and side messages on it. A
// ping thus measures the delay that Raft's messages have. It is safe for concurrent use.
//
// A frame waits for a dial in progress, however long that takes. It is lost in these cases:
//
//   - The dial fails, or the frame is sent during the backoff that follows. The backoff grows from
//     a tenth to half of the election timeout.
//   - The write fails, or the stream breaks before the peer has received the frame.
//   - It holds side messages, and queue is full.
//   - The sender has been stopped.
//
// Dragonboat has its own queue and goroutine for each peer, so it calls send directly. Side
// messages come from loops that must not wait for any one peer, so they pass through queue.
type sender struct {
	owner     *senders
	address   string
	queue     chan []byte  // frames of side messages
	roundTrip atomic.Int64 // a time.Duration; 0 without a stream
	used      bool         // since the last call of stopUnused; guarded by owner.mu
	holds     int          // unreleased calls of hold; guarded by owner.mu

	ctx    context.Context
	cancel context.CancelFunc

	mu       sync.Mutex
	current  *attempt // nil unless a dial is in progress or a stream is open
	attempts sync.WaitGroup
	backoff  wait.Backoff
	nextDial time.Time
}

// attempt is a dial and the stream that results from it.
type attempt struct {
	dialed chan struct{}     // closed when the dial has returned
	stream *netstream.Stream // set before that; nil if the dial failed
}

// run sends the queued frames until the sender is stopped, and then waits for its attempt.
func (s *sender) run() {
	for s.ctx.Err() == nil {
		select {
		case frame := <-s.queue:
			s.send(frame)
		case <-s.ctx.Done():
		}
	}
	// connect checks s.ctx under the lock, so no attempt starts after this.
	s.mu.Lock()
	s.current = nil
	s.mu.Unlock()
	s.attempts.Wait()
}

// send writes a frame and does not retain it. It blocks during a dial, and while the stream's
// buffers are full. It reports false if it dropped the frame because the peer cannot be dialed.
func (s *sender) send(frame []byte) (dialed bool) {
	stream := s.awaitStream()
	if stream == nil {
		return false
	}
	if err := s.owner.cfg.sendFrame(stream, s.address, protocol.ServiceRaft, frame); err != nil {
		stream.Close() // runAttempt reports the loss
	}
	return true
}

// awaitStream returns the open stream, and dials if there is none. It returns nil if the peer
// cannot be dialed.
func (s *sender) awaitStream() *netstream.Stream {
	a := s.connect()
	if a == nil {
		return nil
	}
	<-a.dialed
	return a.stream
}

// connect returns the current attempt, and starts one if there is none. It returns nil during a
// backoff, or if the sender has been stopped. It does not block.
func (s *sender) connect() *attempt {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil && s.ctx.Err() == nil && !time.Now().Before(s.nextDial) {
		a := &attempt{dialed: make(chan struct{})}
		s.current = a
		s.attempts.Go(func() { s.runAttempt(a) })
	}
	return s.current
}

// runAttempt dials, and then waits until the stream ends.
func (s *sender) runAttempt(a *attempt) {
	stream, err := s.owner.cfg.Network.DialRaft(s.ctx, s.address, protocol.ServiceRaft)
	if err != nil {
		s.endAttempt(a, 0)
		close(a.dialed)
		return
	}
	s.serve(a, stream)
}

// serve completes an attempt whose dial has succeeded, and waits until its stream ends.
func (s *sender) serve(a *attempt, stream *netstream.Stream) {
	stream.CloseOnDone(s.ctx)
	s.roundTrip.Store(int64(stream.RoundTrip()))
	a.stream = stream
	close(a.dialed)
	s.attempts.Go(func() { s.replace(a) })

	// The peer sends only the transport's empty frames. Receive returns when they stop, even if
	// every Send still succeeds.
	opened := time.Now()
	_, _ = stream.Receive(0, nil)
	stream.Close()
	s.endAttempt(a, time.Since(opened))
	s.connect()
}

// replace switches to a new stream before the certificates of old expire. Frames do not wait for
// that dial.
func (s *sender) replace(old *attempt) {
	for old.stream.WaitExpiring() {
		stream, err := s.owner.cfg.Network.DialRaft(s.ctx, s.address, protocol.ServiceRaft)
		if err != nil {
			continue
		}
		next := &attempt{dialed: make(chan struct{})}
		s.mu.Lock()
		if s.current != old { // it has ended during the dial
			s.mu.Unlock()
			stream.Close()
			return
		}
		s.current = next
		s.mu.Unlock()
		// Closing the old stream at once could discard the frames that are in transit.
		time.AfterFunc(s.owner.cfg.ElectionTimeout, old.stream.Close)
		s.serve(next, stream)
		return
	}
}

// endAttempt reports that frames may have been lost, and decides when to dial again. lifetime is
// how long the stream was open.
//
// A stream that has worked is replaced at once. One that ended within a tick counts as a failed
// dial, or a peer that closes every stream would cause a busy loop.
func (s *sender) endAttempt(a *attempt, lifetime time.Duration) {
	if s.ctx.Err() == nil {
		s.owner.onLoss(s.address)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != a { // replaced or stopped
		return
	}
	s.current = nil
	s.roundTrip.Store(0)
	if lifetime < s.owner.cfg.timing().tick() {
		s.nextDial = time.Now().Add(s.backoff.Next())
	} else {
		s.backoff.Reset()
	}
}
