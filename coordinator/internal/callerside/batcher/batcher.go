package batcher

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Limits on the number of inflight batches and on the size of each. A batch may
// exceed MaxBytes by one command.
const (
	MaxInflight = protocol.MaxInflightBatches
	MaxCommands = protocol.MaxBatchCommands
	MaxBytes    = protocol.MaxBatchBytes
)

// Parameters of Batcher.RoomAt.
const (
	// BaseInflight is the number of batches that may be in flight under any load.
	BaseInflight = 4
	// minSpacing is the shortest time between further batches. On a local network, one of
	// BaseInflight batches usually settles sooner than this. Further batches are then not sent, and
	// the commands that wait share the next one.
	minSpacing = 2 * time.Millisecond
	// spacingDivisor raises that time to a fraction of the round trip. Suppose that a round trip
	// takes 300 ms. Batches that are minSpacing apart would reach MaxInflight in less than half of
	// it, and the next command would wait for the other half.
	spacingDivisor = MaxInflight / 2
	// idleTime is the pause after which a lone batch measures the round trip anew. The network may
	// have become slower since the fastest batch.
	idleTime = time.Second
	// maxLightBytes is the size of the batches in flight at which the load counts as heavy.
	maxLightBytes = 64 << 10
)

// Inflight is a batch that has been sent and whose outcome is not yet known.
type Inflight struct {
	Number       statemachine.BatchNumber
	Commands     []statemachine.Command
	AcquireBytes int    // the protocol.CommandBytes of the Acquire commands
	Data         []byte // encoded batch, identical for every attempt
	// FirstSend is the time just before the first attempt. Retries do not change it,
	// because the first attempt may be the one that is applied.
	FirstSend clock.Instant
	Attempt   int           // latest attempt, starting at 1
	RetryAt   clock.Instant // when the latest attempt times out
	Delay     time.Duration // for which the member may hold back each attempt of a renewal

	nonce     statemachine.Nonce
	afterIdle bool // no other batch was in flight, and none had been sent for idleTime
}

// maxSmallBytes is the estimated size of commands up to which a copy of their batch costs the group
// little more than an empty one.
const maxSmallBytes = 256

// Large reports whether sending f again would cost much more than sending an empty batch.
func (f *Inflight) Large() bool {
	size := 0
	for _, c := range f.Commands {
		size += protocol.CommandBytes(c)
	}
	return size > maxSmallBytes
}

// Batcher holds a session's pending commands and inflight batches.
type Batcher struct {
	owner    statemachine.Owner
	session  statemachine.SessionID
	next     statemachine.BatchNumber
	inflight []*Inflight // sorted by number
	// These are FIFO queues of pending commands, in the order in which batches take from them.
	// releases has all but Acquire commands. wanted has the seq of each pending Acquire. Withdraw
	// removes a seq from wanted immediately, and its command from its queue lazily.
	releases  []statemachine.Command
	priority  []statemachine.Command // see AddPriority
	acquires  []statemachine.Command
	wanted    map[statemachine.Seq]struct{}
	withdrawn int // withdrawn commands still in a queue
	// settled is the last batch number applied. The next two fields describe that batch.
	settled      statemachine.BatchNumber
	settledSend  clock.Instant
	settledNonce statemachine.Nonce
	// roundTrip is the shortest time in which a batch was applied, or 0 if unknown. It estimates
	// what a batch takes if it does not wait behind other work.
	roundTrip time.Duration
	// closeFrom is the number of the first batch after a CloseSession was added, or 0.
	closeFrom statemachine.BatchNumber
}

// New returns a Batcher whose first batch has number 1.
func New(owner statemachine.Owner) *Batcher {
	return &Batcher{owner: owner, next: 1, wanted: map[statemachine.Seq]struct{}{}}
}

// Session returns the ID set by SetSession, or 0.
func (b *Batcher) Session() statemachine.SessionID { return b.session }

// SetSession sets the session ID. It must be called once, before Build.
func (b *Batcher) SetSession(id statemachine.SessionID) { b.session = id }

// Add queues a command for the next batch.
//
// A CloseSession takes effect only after the releases that were queued with it. Suppose that batch
// 1 has releases and batch 2 has the CloseSession, and the group drops the end of batch 1. The
// CloseSession would abandon the remaining leases, which starts their lock-delays. So from then on
// batches are sent one at a time, and a release that is added again goes before the CloseSession.
func (b *Batcher) Add(c statemachine.Command) {
	if c == (statemachine.CloseSession{}) && b.closeFrom == 0 {
		b.closeFrom = b.next
	}
	if a, ok := c.(statemachine.Acquire); ok {
		b.acquires = append(b.acquires, c)
		b.wanted[a.Seq] = struct{}{}
		return
	}
	end := len(b.releases)
	if end > 0 && b.releases[end-1] == (statemachine.CloseSession{}) {
		end--
	}
	b.releases = slices.Insert(b.releases, end, c)
}

// AddPriority is like Add, but a passes the Acquire commands that Add has queued.
func (b *Batcher) AddPriority(a statemachine.Acquire) {
	b.priority = append(b.priority, a)
	b.wanted[a.Seq] = struct{}{}
}

// IsRelease reports whether c is a Release, Cancel or CloseSession.
func IsRelease(c statemachine.Command) bool {
	switch c.(type) {
	case statemachine.Release, statemachine.Cancel, statemachine.CloseSession:
		return true
	}
	return false
}

// Withdraw removes a pending Acquire so that it is never sent, and reports
// whether it was still pending. It takes amortized constant time, which matters
// when a group is unavailable and all pending requests time out.
func (b *Batcher) Withdraw(seq statemachine.Seq) bool {
	if _, ok := b.wanted[seq]; !ok {
		return false
	}
	delete(b.wanted, seq)
	b.withdrawn++
	if b.withdrawn > len(b.wanted) {
		b.priority = slices.DeleteFunc(b.priority, b.isWithdrawn)
		b.acquires = slices.DeleteFunc(b.acquires, b.isWithdrawn)
		b.withdrawn = 0
		b.shrink()
	}
	return true
}

func (b *Batcher) isWithdrawn(c statemachine.Command) bool {
	a, ok := c.(statemachine.Acquire)
	if !ok {
		return false
	}
	_, wanted := b.wanted[a.Seq]
	return !wanted
}

// shrink frees the memory of empty queues.
func (b *Batcher) shrink() {
	if len(b.releases) == 0 {
		b.releases = nil
	}
	if len(b.priority)+len(b.acquires) == 0 {
		b.priority = nil
		b.acquires = nil
		b.wanted = map[statemachine.Seq]struct{}{}
	}
}

// DropPending discards all pending commands.
func (b *Batcher) DropPending() {
	b.releases = nil
	b.priority = nil
	b.acquires = nil
	b.withdrawn = 0
	b.shrink()
}

// Pending returns the number of commands not yet in a batch.
func (b *Batcher) Pending() int { return len(b.releases) + len(b.wanted) }

// PendingAcquires returns the number of Acquire commands not yet in a batch.
func (b *Batcher) PendingAcquires() int { return len(b.wanted) }

// OldestPriority returns the seq of the first of those that AddPriority has queued, or 0.
func (b *Batcher) OldestPriority() statemachine.Seq {
	for len(b.priority) > 0 && b.isWithdrawn(b.priority[0]) {
		b.priority = b.priority[1:]
		b.withdrawn--
	}
	if len(b.priority) == 0 {
		return 0
	}
	return b.priority[0].(statemachine.Acquire).Seq
}

// Inflight returns the inflight batches, sorted by number. The slice is valid
// until the Batcher is next modified.
func (b *Batcher) Inflight() []*Inflight { return b.inflight }

// Next returns the number of the next batch.
func (b *Batcher) Next() statemachine.BatchNumber { return b.next }

// HasSettled reports whether any batch has been seen applied.
func (b *Batcher) HasSettled() bool { return b.settled != 0 }

// RecordRoundTrip records that f, which Settle has returned, was seen applied at now. A batch that
// was sent more than once is ignored, because any of its attempts may have been applied. So is one
// with a Delay.
func (b *Batcher) RecordRoundTrip(f *Inflight, now clock.Instant) {
	if f.Attempt > 1 || f.Delay > 0 {
		return
	}
	elapsed := now.Sub(f.FirstSend)
	// The first batch of a burst must not raise the estimate, because it may have waited behind
	// the bursts of other sessions.
	alone := f.afterIdle && f.Number+1 == b.next
	if b.roundTrip == 0 || alone || elapsed < b.roundTrip {
		b.roundTrip = elapsed
	}
}

// ForgetRoundTrip must be called when batches begin to take another path.
func (b *Batcher) ForgetRoundTrip() { b.roundTrip = 0 }

// RoomAt returns the time from which another batch may be sent, which may be before now. It returns
// false if one must settle first.
//
// Commands that must wait share a batch, which saves work under heavy load. But a fixed limit
// of n batches also delays a light load by about 1/n of a round trip, however long that is. So
// there may be more than BaseInflight batches if they are small and some time apart.
//
// They are allowed only while the oldest batch is at most half a round trip late. Otherwise a busy
// group would be taken for a distant one:
//
//  1. The leader's disk is saturated, so a commit takes 50 ms instead of 2.
//  2. Each session sends a batch every 2 ms, with one command each.
//  3. The leader writes more bytes for the same commands, and commits take longer still.
func (b *Batcher) RoomAt(now clock.Instant) (clock.Instant, bool) {
	if !b.BelowLimits() {
		return 0, false
	}
	if len(b.inflight) < BaseInflight {
		return math.MinInt64, true
	}
	oldest := b.inflight[0]
	newest := b.inflight[len(b.inflight)-1]
	spacing := max(minSpacing, b.roundTrip/spacingDivisor)
	at := newest.FirstSend.Add(spacing)
	late := oldest.FirstSend.Add(b.roundTrip + b.roundTrip/2)
	return at, max(now, at) <= late
}

// BelowLimits reports whether the number and size of the batches in flight allow another. That
// suffices for a renewal. Suppose that a renewal also had to wait for RoomAt, with a TTL of 15
// seconds:
//
//  1. The members are starved of CPU time, and a commit takes 7 seconds.
//  2. A session sends BaseInflight batches at once. Its renewal is due 3.75 seconds later.
//  3. The renewal waits for those batches, and is confirmed at second 14. The leases ended at 13.5.
func (b *Batcher) BelowLimits() bool {
	if n := len(b.inflight); n > 0 && b.closeFrom != 0 && b.inflight[n-1].Number >= b.closeFrom {
		return false // see Add
	}
	if len(b.inflight) < BaseInflight {
		return true
	}
	bytes := 0
	for _, f := range b.inflight {
		bytes += len(f.Data)
	}
	return len(b.inflight) < MaxInflight && bytes < maxLightBytes
}

// HasRoom reports whether another batch may be sent at now.
func (b *Batcher) HasRoom(now clock.Instant) bool {
	at, ok := b.RoomAt(now)
	return ok && now >= at
}

// Build creates the next batch from as many pending commands as fit and marks it as sent at now.
// The batch may be empty, in which case it only renews the session. wall is the time in Unix
// nanoseconds, for display only. Build adds Acquire commands until they have acquireBytes, as
// protocol.CommandBytes counts. It discards those for which discard is true.
//
// If the batch cannot be encoded, Build drops its commands and returns an error.
func (b *Batcher) Build(now clock.Instant, wall int64, nonce statemachine.Nonce, acquireBytes int, discard func(statemachine.Seq) bool) (*Inflight, error) {
	return b.build(now, wall, nonce, b.take(acquireBytes, discard))
}

// BuildEmpty is like Build, but leaves all commands pending. It needs no room, but must follow a
// large batch, so that at most MaxInflight+1 are in flight.
func (b *Batcher) BuildEmpty(now clock.Instant, wall int64, nonce statemachine.Nonce) *Inflight {
	f, _ := b.build(now, wall, nonce, nil) // only commands can fail to be encoded
	return f
}

func (b *Batcher) build(now clock.Instant, wall int64, nonce statemachine.Nonce, commands []statemachine.Command) (*Inflight, error) {
	nonces := make([]statemachine.Nonce, 0, len(b.inflight)+2)
	nonces = append(nonces, nonce)
	for _, f := range slices.Backward(b.inflight) {
		nonces = append(nonces, f.nonce)
	}
	nonces = append(nonces, b.settledNonce)
	data, err := statemachine.AppendBatch(nil, statemachine.Batch{
		Session:  b.session,
		Owner:    b.owner,
		Number:   b.next,
		Nonces:   nonces,
		WallTime: wall,
		Commands: commands,
	})
	if err != nil {
		return nil, fmt.Errorf("batch %d: %w", b.next, err)
	}
	f := &Inflight{Number: b.next, Commands: commands, Data: data, FirstSend: now, nonce: nonce}
	for _, c := range commands {
		if _, ok := c.(statemachine.Acquire); ok {
			f.AcquireBytes += protocol.CommandBytes(c)
		}
	}
	f.afterIdle = len(b.inflight) == 0 && now.Sub(b.settledSend) >= idleTime
	b.next++
	b.inflight = append(b.inflight, f)
	return f, nil
}

// take dequeues the commands for one batch.
func (b *Batcher) take(acquireBytes int, discard func(statemachine.Seq) bool) []statemachine.Command {
	var taken []statemachine.Command
	size := 0
	keys := 0 // of the Acquire commands; the group would drop any beyond its limit
	// from consumes list until the batch is full and returns the remainder.
	from := func(list []statemachine.Command) []statemachine.Command {
		consumed := 0
		for _, c := range list {
			if len(taken) == MaxCommands || size >= MaxBytes || keys >= statemachine.MaxEntryKeys {
				break
			}
			a, isAcquire := c.(statemachine.Acquire)
			if isAcquire && acquireBytes <= 0 {
				break
			}
			consumed++
			if b.isWithdrawn(c) {
				b.withdrawn--
				continue
			}
			if isAcquire {
				delete(b.wanted, a.Seq)
				if discard(a.Seq) {
					continue
				}
				keys += len(a.Claims)
				acquireBytes -= protocol.CommandBytes(c)
			}
			taken = append(taken, c)
			size += protocol.CommandBytes(c)
		}
		return slices.Delete(list, 0, consumed)
	}
	b.releases = from(b.releases)
	b.priority = from(b.priority)
	b.acquires = from(b.acquires)
	b.shrink()
	return taken
}

// HasRelease reports whether a Release, Cancel or CloseSession is pending.
func (b *Batcher) HasRelease() bool { return slices.ContainsFunc(b.releases, IsRelease) }

// ErrNotSent means that the group applied a batch that this Batcher never
// built, so another process must be using the session, for example a clone of this
// virtual machine.
var ErrNotSent = errors.New("applied batch was never sent by this process, which may be a clone and must be restarted")

// CheckSent returns ErrNotSent if an applied batch has an unused number, or another nonce than was
// sent. It must precede Settle and SettleThrough.
//
// Suppose that clones A and B both send batch 5, each with a request under seq 9. The group grants
// A's and ignores B's as a duplicate. If B went by the number alone, it would take the grant for
// its own. One matching nonce suffices for all earlier batches; see statemachine.Batch.Nonces.
func (b *Batcher) CheckSent(number statemachine.BatchNumber, nonce statemachine.Nonce) error {
	if number >= b.next {
		return fmt.Errorf("%w: batch %d, last sent %d", ErrNotSent, number, b.next-1)
	}
	for _, f := range b.inflight {
		if f.Number == number && f.nonce != nonce {
			return fmt.Errorf("%w: batch %d has another nonce", ErrNotSent, number)
		}
	}
	return nil
}

// Settle records that a batch was applied. It removes and returns that batch and,
// in order, the earlier ones that it overtook. applied is nil if the batch was
// already settled.
func (b *Batcher) Settle(number statemachine.BatchNumber) (applied *Inflight, overtaken []*Inflight) {
	covered := b.SettleThrough(number)
	if n := len(covered); n > 0 && covered[n-1].Number == number {
		return covered[n-1], covered[:n-1]
	}
	return nil, covered
}

// SettleThrough removes and returns, in order, the inflight batches up to and
// including number. It is used after a state copy, from which the caller must
// determine the commands that took effect.
func (b *Batcher) SettleThrough(number statemachine.BatchNumber) []*Inflight {
	n := 0
	for n < len(b.inflight) && b.inflight[n].Number <= number {
		if f := b.inflight[n]; f.Number == number {
			b.settled = f.Number
			b.settledSend = f.FirstSend
			b.settledNonce = f.nonce
		}
		n++
	}
	covered := slices.Clone(b.inflight[:n])
	b.inflight = slices.Delete(b.inflight, 0, n)
	return covered
}

// FirstSend returns the first send time of an inflight batch or of the last
// applied batch. It returns false for any other number.
func (b *Batcher) FirstSend(number statemachine.BatchNumber) (clock.Instant, bool) {
	if number == b.settled && number != 0 {
		return b.settledSend, true
	}
	for _, f := range b.inflight {
		if f.Number == number {
			return f.FirstSend, true
		}
	}
	return 0, false
}
