package transport

import (
	"encoding/binary"
	"hash/fnv"
	"math/rand/v2"
	"sync"
	"time"
)

// Partition breaks all connections in one direction and discards their queued
// frames. Dials in that direction fail with [ErrRefused] until it is healed.
func (m *Memory) Partition(from, to string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	p := m.pathLocked(direction{from: from, to: to})
	p.set(func(f *faults) { f.partitioned = true })
	if ln := m.listeners[to]; ln != nil {
		for conn := range ln.conns {
			if conn.direction.from == from && conn.fail("partitioned") {
				p.count(Stats{ConnsBroken: 1})
			}
		}
	}
	m.notifyLocked()
}

// BlackHole silently discards frames in one direction. Established connections in
// the opposite direction keep working. Dials block in both directions, because a
// handshake needs a round trip.
func (m *Memory) BlackHole(from, to string) {
	m.set(from, to, func(f *faults) { f.blackHole = true })
}

// Delay delays each subsequent frame by a uniformly random duration between
// shortest and longest, preserving order within a connection. The arguments are
// clamped so that 0 <= shortest <= longest.
func (m *Memory) Delay(from, to string, shortest, longest time.Duration) {
	shortest = max(shortest, 0)
	longest = max(longest, shortest)
	m.set(from, to, func(f *faults) { f.minDelay, f.maxDelay = shortest, longest })
}

// Drop silently discards each frame with the given probability, which is clamped
// to [0, 1]. NaN is treated as 0.
func (m *Memory) Drop(from, to string, probability float64) {
	m.set(from, to, func(f *faults) { f.drop = probability })
}

// Duplicate delivers each frame twice with the given probability, which is
// interpreted as for [Memory.Drop]. Dropped frames are not duplicated.
func (m *Memory) Duplicate(from, to string, probability float64) {
	m.set(from, to, func(f *faults) { f.duplicate = probability })
}

// Heal clears the faults in one direction. It does not restore broken
// connections, speed up delayed frames or undo [Memory.Isolate].
func (m *Memory) Heal(from, to string) {
	m.set(from, to, func(f *faults) { *f = faults{} })
}

// HealAll clears all faults, including isolation.
func (m *Memory) HealAll() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.isolated)
	for _, p := range m.paths {
		p.set(func(f *faults) { *f = faults{} })
		p.setIsolated(false)
	}
	m.notifyLocked()
}

// Isolate black-holes all traffic between addr and other addresses, including
// addresses first used later.
func (m *Memory) Isolate(addr string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.isolated[addr] = struct{}{}
	m.updateIsolationLocked()
}

// Rejoin undoes [Memory.Isolate] for addr. Other faults remain.
func (m *Memory) Rejoin(addr string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.isolated, addr)
	m.updateIsolationLocked()
}

// updateIsolationLocked copies the isolation state to each path, so that Send
// does not need m.mu.
func (m *Memory) updateIsolationLocked() {
	for d, p := range m.paths {
		p.setIsolated(m.isolatesLocked(d))
	}
	m.notifyLocked()
}

// set changes the faults of one direction.
func (m *Memory) set(from, to string, change func(*faults)) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.pathLocked(direction{from: from, to: to}).set(change)
	m.notifyLocked()
}

// Stats holds cumulative counters for one direction of a [Memory] network. When
// no frames are in flight, Sent + Duplicated = Delivered + Dropped.
type Stats struct {
	Sent       uint64 // frames accepted by Send
	Delivered  uint64 // Receive calls started
	Dropped    uint64 // frames and duplicates lost for any reason
	Duplicated uint64 // extra copies made by Duplicate
	Delayed    uint64 // frames affected by Delay

	DialsHeld    uint64 // dials blocked by BlackHole or Isolate
	DialsRefused uint64 // dials failed by Partition
	ConnsBroken  uint64 // connections broken by Partition
}

func (s Stats) plus(more Stats) Stats {
	s.Sent += more.Sent
	s.Delivered += more.Delivered
	s.Dropped += more.Dropped
	s.Duplicated += more.Duplicated
	s.Delayed += more.Delayed
	s.DialsHeld += more.DialsHeld
	s.DialsRefused += more.DialsRefused
	s.ConnsBroken += more.ConnsBroken
	return s
}

// direction is an ordered pair of addresses.
type direction struct{ from, to string }

func (d direction) opposite() direction { return direction{from: d.to, to: d.from} }

// path holds the faults, random source and counters of one direction. A nil path
// has no faults and counts nothing.
type path struct {
	mu       sync.Mutex
	faults   faults
	isolated bool // either address is isolated
	random   *rand.Rand
	stats    Stats
}

// faults is the state that Heal resets.
type faults struct {
	partitioned        bool
	blackHole          bool
	minDelay, maxDelay time.Duration
	drop, duplicate    float64 // probabilities, 0..1
}

// delivery is the effect of the current faults on one frame.
type delivery struct {
	dropped bool
	copies  int // 1 or 2
	delay   time.Duration
}

// newPath returns a fault-free path with a random source derived from seed and d.
func newPath(seed int64, d direction) *path {
	// The length prefix makes the encoding of the pair unambiguous.
	hash := fnv.New64a()
	_, _ = hash.Write(binary.BigEndian.AppendUint64(nil, uint64(len(d.from))))
	_, _ = hash.Write([]byte(d.from))
	_, _ = hash.Write([]byte(d.to))
	return &path{random: rand.New(rand.NewPCG(uint64(seed), hash.Sum64()))}
}

func (p *path) set(change func(*faults)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change(&p.faults)
}

func (p *path) setIsolated(isolated bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.isolated = isolated
}

func (p *path) isPartitioned() bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.faults.partitioned
}

func (p *path) isBlackHoled() bool {
	if p == nil {
		return false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.faults.blackHole
}

// draw applies the faults to the next frame. It always consumes three random
// numbers, so enabling one fault does not change the effects of the others.
func (p *path) draw() delivery {
	if p == nil {
		return delivery{copies: 1}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	dropped := p.random.Float64() < p.faults.drop
	doubled := p.random.Float64() < p.faults.duplicate
	share := p.random.Float64()
	d := delivery{
		dropped: dropped || p.faults.blackHole || p.isolated,
		copies:  1,
		delay:   p.faults.minDelay + time.Duration(share*float64(p.faults.maxDelay-p.faults.minDelay)),
	}
	if doubled {
		d.copies = 2
	}
	return d
}

func (p *path) count(more Stats) {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stats = p.stats.plus(more)
}

func (p *path) snapshot() Stats {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.stats
}
