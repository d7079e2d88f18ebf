package statemachine

import (
	"encoding/binary"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// recordsOf returns the encoded records of a snapshot.
func recordsOf(snapshot []byte) (records [][]byte) {
	err := forEachRecord(snapshot, func(encoded []byte) error {
		records = append(records, slices.Clone(encoded))
		return nil
	})
	if err != nil {
		panic(err)
	}
	return records
}

// snapshotOf reverses recordsOf.
func snapshotOf(records [][]byte) (snapshot []byte) {
	for _, encoded := range records {
		snapshot = binary.BigEndian.AppendUint32(snapshot, uint32(len(encoded)))
		snapshot = append(snapshot, encoded...)
	}
	return binary.BigEndian.AppendUint32(snapshot, 0)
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
	id := leaseID(1, 1)
	lease, ok := sample.Lease(id)
	require.True(t, ok)
	wait := Lease{ID: leaseID(1, 9), Claims: claims("free"), TTL: 1, Ticket: 15}
	with := func(change func(*Lease)) []byte {
		l := lease
		l.ID.Seq, l.Claims, l.Ticket = 77, claims("other"), 15
		l.Token = 15
		change(&l)
		return leaseRecord(l)
	}
	// Make ticket 15 valid, so that each case has exactly one defect.
	meta := metaValue{Meta: sample.Meta(), group: 7}
	meta.Counter = 20

	for name, c := range map[string]struct {
		add  []byte
		text string
	}{
		"empty record":      {nil, "kind"},
		"unknown kind":      {[]byte{9}, "unknown kind 9"},
		"trailing bytes":    {append(metaRecord(meta), 0), "1 trailing bytes"},
		"duplicate meta":    {metaRecord(meta), "duplicate meta"},
		"duplicate session": {sessionRecord(Session{ID: 1}), "duplicate session 1"},
		"session zero":      {sessionRecord(Session{}), "invariant 6"},
		"two holders":       {with(func(l *Lease) { l.Claims = claims("a") }), "held by both 1.1 and 1.77"},
		"duplicate request": {waiterRecord(Lease{ID: id, Claims: claims("x"), TTL: 1, Ticket: 15}), "duplicate request 1.1"},
		"unknown session":   {with(func(l *Lease) { l.ID.Session = 5 }), "session 5 has requests but no record"},
		"duplicate owner":   {sessionRecord(Session{ID: 9, LastUsed: 9, Owner: sampleOwner, Process: Process{Node: 1}}), "only session of its owner"},
		"future batch":      {with(func(l *Lease) { l.LastBatch = 2 }), "invariant 6"},
		"duplicate token":   {with(func(l *Lease) { l.Token = lease.Token }), "invariant 7"},
		"unissued token":    {with(func(l *Lease) { l.Token = 21 }), "invariant 7"},
		"zero token":        {with(func(l *Lease) { l.Token = 0 }), "invariant 7"},
		"duplicate ticket":  {with(func(l *Lease) { l.Ticket, l.Token, l.TTL = 1, lease.Token, 3 }), "invariant 9"},
		"unissued ticket":   {with(func(l *Lease) { l.Ticket, l.Token = 21, lease.Token+20 }), "invariant 9"},
		"zero TTL":          {with(func(l *Lease) { l.TTL = 0 }), "invariant 10"},
		"no claims":         {with(func(l *Lease) { l.Claims = nil }), "invariant 10"},
		"unsorted claims":   {with(func(l *Lease) { l.Claims = claims("y", "x") }), "invariant 10"},
		"excess permits":    {with(func(l *Lease) { l.Claims[0].Mode, l.Permits, l.Capacity = Semaphore, 2, 1 }), "invariant 10"},
		"reader and writer": {with(func(l *Lease) { l.Claims = []Claim{{"{c}", Shared}} }), "held by both 2.2 and 1.77"},
		"endless delay":     {requestRecord(delayed, wait, Process{Node: 1}), "invariant 5"},
		"empty extension":   {append(waiterRecord(wait), 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0), "empty extension"},
		"zero seq":          {with(func(l *Lease) { l.ID.Seq = 0 }), "invariant 10"},
		"truncated record":  {with(func(*Lease) {})[:9], "unexpected end of input"},
	} {
		t.Run(name, func(t *testing.T) {
			records := append(recordsOf(sample.Snapshot()), c.add)
			records[0] = metaRecord(meta)
			_, err := Load(bootstrap, snapshotOf(records))
			require.ErrorIs(t, err, ErrMalformed)
			require.NotErrorIs(t, err, ErrUnsupportedVersion)
			require.ErrorContains(t, err, c.text)
		})
	}
	t.Run("unmodified record is valid", func(t *testing.T) {
		records := append(recordsOf(sample.Snapshot()), with(func(*Lease) {}))
		records[0] = metaRecord(meta)
		_, err := Load(bootstrap, snapshotOf(records))
		require.NoError(t, err)
	})
	t.Run("missing meta", func(t *testing.T) {
		_, err := Load(bootstrap, snapshotOf(recordsOf(sample.Snapshot())[1:]))
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, "missing meta record")
	})
	t.Run("wrong group", func(t *testing.T) {
		_, err := Load(Bootstrap{Group: 8}, sample.Snapshot())
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, "belongs to group 7, expected group 8")
	})
	t.Run("newer version takes precedence", func(t *testing.T) {
		newer := meta
		newer.Version = CurrentVersion + 1
		records := [][]byte{metaRecord(newer), {9, 7}}
		_, err := Load(bootstrap, snapshotOf(records))
		require.ErrorIs(t, err, ErrUnsupportedVersion)
		require.ErrorContains(t, err, "machine version 2, this binary supports 1")
	})
	t.Run("version zero", func(t *testing.T) {
		older := meta
		older.Version = 0
		_, err := Load(bootstrap, snapshotOf([][]byte{metaRecord(older)}))
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, "machine version 0")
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
