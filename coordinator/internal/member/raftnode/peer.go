package raftnode

import (
	"context"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// link sends messages to one peer and reconnects as needed. It dials lazily and
// drops messages that it cannot send, which Raft tolerates. It is not safe for
// concurrent use.
//
// After a send error, Dragonboat would wait 0.25 to 1.5 s before reconnecting.
// That can exceed the election timeout, so a restarted node would campaign before
// it received a heartbeat. A link therefore hides errors, redials immediately,
// and then backs off from a tenth to half of the election timeout.
type link struct {
	ctx         context.Context
	cancel      context.CancelFunc
	dial        func(context.Context) (*outbound, error)
	unreachable func(group, replica uint64)

	out         *outbound       // nil while disconnected
	dialing     chan dialResult // nil unless a dial has started and its result is unread
	tick        time.Duration   // initial backoff, and how long a batch waits for a dial
	backoff     wait.Backoff
	nextDial    time.Time
	lastFailure time.Time       // when the last connection failed
	reported    map[uint64]bool // groups already notified of the last failure
}

type dialResult struct {
	conn *outbound
	err  error
}

var _ raftio.IConnection = (*link)(nil)

func newLink(ctx context.Context, election time.Duration,
	dial func(context.Context) (*outbound, error), unreachable func(group, replica uint64)) *link {
	ctx, cancel := context.WithCancel(ctx)
	tick := election / electionTicks
	backoff := wait.Backoff{Base: tick, Limit: maxBackoffTicks * tick}
	return &link{ctx: ctx, cancel: cancel, dial: dial, unreachable: unreachable, tick: tick, backoff: backoff, reported: map[uint64]bool{}}
}

// SendMessageBatch implements raftio.IConnection. It waits at most one tick for a
// dial and never returns an error.
//
// If the connection turns out to be broken, the batch is sent again on a new one.
// The connection may have been idle for hours, and the batch may be needed to
// wake a group.
func (s *link) SendMessageBatch(batch raftpb.MessageBatch) error {
	for range 2 {
		if s.out == nil && !s.connect() {
			s.reportUnreachable(batch)
			return nil
		}
		if s.out.sendBatch(batch) == nil {
			return nil
		}
		s.disconnect()
		s.reportUnreachable(batch) // earlier batches may be lost even if the retry succeeds
		s.redial()
	}
	return nil
}

// connect tries to establish a connection and reports whether it succeeded.
func (s *link) connect() bool {
	if s.dialing == nil {
		if time.Now().Before(s.nextDial) {
			return false
		}
		s.startDial()
	}
	timer := time.NewTimer(s.tick)
	defer timer.Stop()
	select {
	case done := <-s.dialing:
		s.dialing = nil
		if done.err != nil {
			s.backOff()
			return false
		}
		s.out = done.conn
		s.backoff.Reset()
		return true
	case <-timer.C:
	case <-s.ctx.Done():
	}
	return false
}

func (s *link) startDial() {
	done := make(chan dialResult, 1)
	s.dialing = done
	go func() {
		conn, err := s.dial(s.ctx)
		done <- dialResult{conn, err}
	}()
}

// redial reconnects immediately, unless the previous connection also failed
// within the last tick. A peer that accepts and then drops every connection must
// not cause a dial per batch.
func (s *link) redial() {
	now := time.Now()
	if now.Sub(s.lastFailure) < s.tick {
		s.backOff()
	} else {
		s.startDial()
	}
	s.lastFailure = now
}

// maxBackoffTicks is half an election timeout, so that a restarted peer receives a heartbeat
// before it campaigns.
const maxBackoffTicks = electionTicks / 2

// backOff postpones the next dial. Jitter keeps peers from reconnecting in
// lockstep.
func (s *link) backOff() {
	s.nextDial = time.Now().Add(s.backoff.Next())
	clear(s.reported)
}

func (s *link) disconnect() {
	s.out.Close()
	s.out = nil
	clear(s.reported)
}

// reportUnreachable notifies Raft of a dropped batch, once per group and failure.
func (s *link) reportUnreachable(batch raftpb.MessageBatch) {
	for _, m := range batch.Requests {
		if !s.reported[m.ShardID] {
			s.reported[m.ShardID] = true
			s.unreachable(m.ShardID, m.To)
		}
	}
}

// Close implements raftio.IConnection. It cancels a dial in progress and waits
// for it.
func (s *link) Close() {
	s.cancel()
	if s.out != nil {
		s.disconnect()
	}
	if s.dialing == nil {
		return
	}
	if done := <-s.dialing; done.conn != nil {
		done.conn.Close()
	}
}

// connection is the handle on a link that GetConnection returns. It applies the rules for
// outgoing messages. The link outlives it; see linkPool.
type connection struct {
	*sharedLink
	pool  *linkPool
	rules *messageRules
}

// SendMessageBatch implements raftio.IConnection.
func (c *connection) SendMessageBatch(batch raftpb.MessageBatch) error {
	batch.Requests = c.rules.outgoing(batch.Requests)
	c.sending <- struct{}{}
	defer func() { <-c.sending }()
	err := c.link.SendMessageBatch(batch)
	dialFailed := c.out == nil && c.dialing == nil
	if dialFailed {
		c.rules.recordDialFailure(batch.Requests)
	}
	return err
}

// Close implements raftio.IConnection.
func (c *connection) Close() { c.pool.release(c.sharedLink) }

// sharedLink is a link that Dragonboat and the sideSender use together.
type sharedLink struct {
	*link
	sending chan struct{} // semaphore; waiting for a mutex would stop a synctest clock
	users   int           // guarded by linkPool.mu
}

// linkPool keeps links open after Dragonboat closes them, which it does after
// a minute without traffic. The message that wakes a quiesced group must not need
// a dial: on a slow network it would be dropped, and the next attempt comes an
// election timeout later.
type linkPool struct {
	inUse func(address string) bool // reports whether a member still has the address

	mu    sync.Mutex
	links map[string]*sharedLink // by address
}

func newLinkPool(inUse func(address string) bool) *linkPool {
	return &linkPool{inUse: inUse, links: make(map[string]*sharedLink)}
}

// acquire returns the link to address, creating it if necessary.
func (p *linkPool) acquire(address string, create func() *link) *sharedLink {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.pruneLocked()
	s := p.links[address]
	if s == nil {
		s = &sharedLink{link: create(), sending: make(chan struct{}, 1)}
		p.links[address] = s
	}
	s.users++
	return s
}

func (p *linkPool) release(s *sharedLink) {
	p.mu.Lock()
	defer p.mu.Unlock()
	s.users--
	p.pruneLocked()
}

// pruneLocked closes unused links to addresses that members no longer have. It also
// closes disconnected ones, whose backoff would be stale when they are reused.
func (p *linkPool) pruneLocked() {
	for address, s := range p.links {
		if s.users == 0 && (s.out == nil || !p.inUse(address)) {
			s.Close()
			delete(p.links, address)
		}
	}
}

func (p *linkPool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, s := range p.links {
		s.Close()
	}
	clear(p.links)
}
