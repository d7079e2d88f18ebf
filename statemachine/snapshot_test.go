package statemachine

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// snapshotValues holds the values of a snapshot, which need not describe a valid state.
type snapshotValues struct {
	version  Version
	header   snapshotHeader
	sessions []Session
	requests []requestRecord
}

// valuesOf decodes a valid snapshot.
func valuesOf(snapshot []byte) (v snapshotValues) {
	d := newDecoder(snapshot)
	decode := func(to any) {
		if err := d.decode(to); err != nil {
			panic(err)
		}
	}
	decode(&v.version)
	decode(&v.header)
	v.sessions = make([]Session, v.header.Sessions)
	for i := range v.sessions {
		decode(&v.sessions[i])
	}
	v.requests = make([]requestRecord, v.header.Requests)
	for i := range v.requests {
		decode(&v.requests[i])
	}
	return v
}

// encode reverses valuesOf.
func (v snapshotValues) encode() []byte {
	v.header.Sessions, v.header.Requests = uint64(len(v.sessions)), uint64(len(v.requests))
	values := []any{v.version, v.header}
	for _, s := range v.sessions {
		values = append(values, s)
	}
	for _, r := range v.requests {
		values = append(values, &r)
	}
	return pack(values...)
}

func TestLoad(t *testing.T) {
	sample := sampleMachine(t)
	t.Run("does not retain input", func(t *testing.T) {
		snapshot := sample.Snapshot()
		m, err := Load(Bootstrap{Group: 7}, snapshot)
		require.NoError(t, err)
		clear(snapshot)
		require.Equal(t, dump(t, sample), dump(t, m))
	})
	t.Run("ignores bootstrap counter", func(t *testing.T) {
		m, err := Load(Bootstrap{Group: 7, Counter: 99}, sample.Snapshot())
		require.NoError(t, err)
		require.Equal(t, dump(t, sample), dump(t, m))
	})
}

func TestLoad_Errors(t *testing.T) {
	bootstrap := Bootstrap{Group: 7}
	sample := sampleMachine(t)
	// with returns the sample's snapshot after a change. It makes ticket 15 valid, so that each
	// case has exactly one defect.
	with := func(change func(*snapshotValues)) []byte {
		v := valuesOf(sample.Snapshot())
		v.header.Counter = 20
		change(&v)
		return v.encode()
	}
	withSession := func(s Session) []byte {
		return with(func(v *snapshotValues) { v.sessions = append(v.sessions, s) })
	}
	withLease := func(change func(*requestRecord)) []byte {
		r := requestRecord{LeaseID: leaseID(1, 77), Phase: held, Claims: claims("other"), TTL: 1, Ticket: 15, Extra: &extraRecord{}}
		change(&r)
		return with(func(v *snapshotValues) { v.requests = append(v.requests, r) })
	}

	for name, c := range map[string]struct {
		snapshot []byte
		text     string
	}{
		"version zero":      {with(func(v *snapshotValues) { v.version = 0 }), "machine version 0"},
		"trailing bytes":    {append(sample.Snapshot(), 0), "1 trailing bytes"},
		"excess count":      {pack(CurrentVersion, snapshotHeader{Group: 7, Requests: math.MaxUint64}), "request record 0: unexpected EOF"},
		"duplicate session": {withSession(Session{ID: 1}), "duplicate session 1"},
		"session zero":      {withSession(Session{}), "invariant 6"},
		"duplicate owner":   {withSession(Session{ID: 9, LastUsed: 9, Owner: sampleOwner, Process: Process{Node: 1}}), "only session of its owner"},
		"unknown phase":     {withLease(func(r *requestRecord) { r.Phase = ended }), "unknown phase 3"},
		"two holders":       {withLease(func(r *requestRecord) { r.Claims = claims("a") }), "held by both 1.1 and 1.77"},
		"duplicate request": {withLease(func(r *requestRecord) { r.Seq = 1 }), "duplicate request 1.1"},
		"unknown session":   {withLease(func(r *requestRecord) { r.Session = 5 }), "session 5 has requests but no record"},
		"future batch":      {withLease(func(r *requestRecord) { r.LastBatch = 2 }), "invariant 6"},
		"zero ticket":       {withLease(func(r *requestRecord) { r.Ticket = 0 }), "invariant"},
		"duplicate ticket":  {withLease(func(r *requestRecord) { r.Ticket = 1 }), "invariant 9"},
		"unissued ticket":   {withLease(func(r *requestRecord) { r.Ticket = 21 }), "invariant 9"},
		"zero TTL":          {withLease(func(r *requestRecord) { r.TTL = 0 }), "invariant 10"},
		"zero seq":          {withLease(func(r *requestRecord) { r.Seq = 0 }), "invariant 10"},
		"no claims":         {withLease(func(r *requestRecord) { r.Claims = nil }), "invariant 10"},
		"unsorted claims":   {withLease(func(r *requestRecord) { r.Claims = claims("y", "x") }), "invariant 10"},
		"excess permits":    {withLease(func(r *requestRecord) { r.Claims[0].Mode, r.Extra.Permits, r.Extra.Capacity = Semaphore, 2, 1 }), "invariant 10"},
		"reader and writer": {withLease(func(r *requestRecord) { r.Claims = []Claim{{"{c}", Shared}} }), "held by both 2.2 and 1.77"},
		"endless delay":     {withLease(func(r *requestRecord) { r.Phase, r.Extra.Process = delayed, Process{Node: 1} }), "invariant 5"},
		"detached too long": {withLease(func(r *requestRecord) { r.Extra.Detachment.Remaining = MaxMinHold + 1 }), "is detached for"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := Load(bootstrap, c.snapshot)
			require.ErrorIs(t, err, ErrMalformed)
			require.NotErrorIs(t, err, ErrUnsupportedVersion)
			require.ErrorContains(t, err, c.text)
		})
	}
	t.Run("unmodified record is valid", func(t *testing.T) {
		_, err := Load(bootstrap, withLease(func(*requestRecord) {}))
		require.NoError(t, err)
	})
	t.Run("wrong group", func(t *testing.T) {
		_, err := Load(Bootstrap{Group: 8}, sample.Snapshot())
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, "belongs to group 7, expected group 8")
	})
	t.Run("newer version takes precedence", func(t *testing.T) {
		_, err := Load(bootstrap, append(pack(CurrentVersion+1), 0xc1))
		require.ErrorIs(t, err, ErrUnsupportedVersion)
		require.ErrorContains(t, err, "machine version 2, this binary supports 1")
	})
	t.Run("truncated", func(t *testing.T) {
		snapshot := sample.Snapshot()
		for length := range len(snapshot) {
			_, err := Load(bootstrap, snapshot[:length])
			require.ErrorIs(t, err, ErrMalformed, "%d bytes", length)
		}
	})
}

// After any single byte is corrupted, Load must return an error or a machine that
// satisfies the invariants.
func TestLoad_CorruptBytes(t *testing.T) {
	snapshot := sampleMachine(t).Snapshot()
	for at := range snapshot {
		for _, mask := range []byte{0x01, 0x80, 0xff} {
			snapshot[at] ^= mask
			m, err := Load(Bootstrap{Group: 7}, snapshot)
			snapshot[at] ^= mask
			if err == nil {
				require.NoError(t, m.Check())
			}
		}
	}
}

// replayLog returns an encoded random log with the events and state after each
// entry.
func replayLog(t *testing.T, seed int64, entries int) (log [][]byte, events [][]Event, dumps []string) {
	c := newGenerator(seed)
	c.largeBatch = false
	m := New(testBootstrap)
	for i := range entries {
		b := c.next(m)
		data, err := AppendBatch(nil, b)
		require.NoError(t, err)
		log = append(log, data)
		events = append(events, m.Apply(Index(i+1), b))
		dumps = append(dumps, dump(t, m))
	}
	return log, events, dumps
}

func decode(t testing.TB, data []byte) Batch {
	b, err := DecodeBatch(data)
	require.NoError(t, err)
	return b
}

// Invariant 11: equal logs produce equal events, dumps and snapshots.
func TestMachine_Deterministic(t *testing.T) {
	seed := newSeed()
	t.Logf("seed %d", seed)
	log, events, dumps := replayLog(t, seed, testutil.ByTier(200, 400, 400))
	machines := []*Machine{New(testBootstrap), New(testBootstrap), New(testBootstrap)}
	for i, data := range log {
		for n, m := range machines {
			require.Equal(t, events[i], m.Apply(Index(i+1), decode(t, data)), "seed %d: machine %d, events at index %d", seed, n, i+1)
			require.Equal(t, dumps[i], dump(t, m), "seed %d: machine %d, state at index %d", seed, n, i+1)
			require.Equal(t, machines[0].Snapshot(), m.Snapshot(), "seed %d: machine %d, snapshot at index %d", seed, n, i+1)
		}
	}
}

// Invariant 12: a snapshot at any index plus the rest of the log is equivalent to
// the whole log.
func TestLoad_AtEveryIndex(t *testing.T) {
	seed := newSeed()
	t.Logf("seed %d", seed)
	log, events, dumps := replayLog(t, seed, testutil.ByTier(50, 80, 120))
	source := New(testBootstrap)
	for from := 0; from <= len(log); from++ {
		m, err := Load(testBootstrap, source.Snapshot())
		require.NoError(t, err, "seed %d: load at index %d", seed, from)
		require.Equal(t, dump(t, source), dump(t, m), "seed %d: load at index %d", seed, from)
		for i := from; i < len(log); i++ {
			require.Equal(t, events[i], m.Apply(Index(i+1), decode(t, log[i])), "seed %d: loaded at %d, events at index %d", seed, from, i+1)
			require.Equal(t, dumps[i], dump(t, m), "seed %d: loaded at %d, state at index %d", seed, from, i+1)
		}
		require.NoError(t, m.Check(), "seed %d: loaded at %d", seed, from)
		if from < len(log) {
			source.Apply(Index(from+1), decode(t, log[from]))
		}
	}
}

func TestSkip_AdvancesOnlyIndex(t *testing.T) {
	m := newGroup(t).m
	before := withoutIndex(m)
	m.Skip(7)
	require.Equal(t, Index(7), m.Meta().Applied)
	require.Equal(t, before, withoutIndex(m))
}
