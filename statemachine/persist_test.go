package statemachine

import (
	"bytes"
	"iter"
	"math/rand"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestTakeChanges(t *testing.T) {
	t.Run("new machine", func(t *testing.T) {
		m := New(testBootstrap)
		stored := make(map[string]string)
		applyChanges(stored, m.TakeChanges())
		require.Equal(t, recordMap(m), stored)
		require.Len(t, stored, 1)
		require.Empty(t, m.TakeChanges())
	})
	t.Run("sorted by key", func(t *testing.T) {
		g := newGroup(t)
		g.m.TakeChanges()
		g.send(2, acquire(1, "a"), acquire(2, "b"))
		g.send(1, waitFor(1, "a"), waitFor(2, "b"))
		g.send(2, Release{Seq: 1})
		changes := g.m.TakeChanges()
		require.True(t, slices.IsSortedFunc(changes, func(a, b Record) int { return bytes.Compare(a.Key, b.Key) }))
		var kinds []byte
		for _, rec := range changes {
			require.NotNil(t, rec.Value)
			kinds = append(kinds, rec.Key[0])
		}
		require.Equal(t, []byte{1, 2, 2, 3, 3, 4}, kinds, "meta, two sessions, two leases, one waiter")
	})
	t.Run("grant replaces waiter record", func(t *testing.T) {
		g := newGroup(t)
		g.send(1, acquire(1, "a"))
		g.send(2, waitFor(1, "a"))
		g.m.TakeChanges()
		g.send(1, Release{Seq: 1})
		changes := g.m.TakeChanges()
		require.Len(t, changes, 5)
		require.Equal(t, Record{Key: requestKey(recordLease, leaseID(1, 1))}, changes[2])
		require.Equal(t, requestKey(recordLease, leaseID(2, 1)), changes[3].Key)
		require.NotNil(t, changes[3].Value)
		require.Equal(t, Record{Key: requestKey(recordWaiter, leaseID(2, 1))}, changes[4])
	})
	t.Run("omits short-lived requests", func(t *testing.T) {
		g := newGroup(t)
		g.m.TakeChanges()
		g.send(1, acquire(1, "a"), waitFor(2, "a"), Cancel{Seq: 2}, Release{Seq: 1})
		changes := g.m.TakeChanges()
		require.Len(t, changes, 2, "meta and session")
	})
	t.Run("ended request frees its fields", func(t *testing.T) {
		g := newGroup(t)
		cmd := acquire(1, "a", "b")
		cmd.Metadata = "metadata"
		g.send(1, cmd, acquire(2, "c"))
		g.m.TakeChanges()
		g.send(1, Release{Seq: 1}, Release{Seq: 2})
		require.Len(t, g.m.changes.requests, 2)
		for _, r := range g.m.changes.requests {
			require.Nil(t, r.extra)
			require.Zero(t, r.inline)
		}
	})
	t.Run("reused seq", func(t *testing.T) {
		g := newGroup(t)
		stored := make(map[string]string)
		g.send(1, acquire(1, "a"))
		applyChanges(stored, g.m.TakeChanges())
		g.send(1, Release{Seq: 1}, acquire(1, "b"))
		changes := g.m.TakeChanges()
		require.Len(t, changes, 3)
		applyChanges(stored, changes)
		require.Equal(t, recordMap(g.m), stored)
	})
	t.Run("bounded if never called", func(t *testing.T) {
		g := newGroup(t)
		g.send(1, acquire(1, "held"))
		for seq := Seq(2); seq < 5000; seq++ {
			g.send(1, acquire(seq, "a"), Release{Seq: seq})
			g.open(OpenSession{Owner: owner(uint64(members + seq)), Process: Process{Client: "app"}, MaxSessions: 1})
		}
		require.Equal(t, members+2, g.m.Changed(), "the members, one client and one lease")
	})
	t.Run("omits unchanged records", func(t *testing.T) {
		skipIfCheckingInvariants(t)
		g := newGroup(t)
		for i, key := range manyKeys(3000) {
			g.send(1, acquire(Seq(i+1), key))
		}
		g.m.TakeChanges()
		g.send(1, acquire(9000, "another"))
		require.Len(t, g.m.TakeChanges(), 3)
	})
}

func recordsOf(m *Machine) []Record {
	var records []Record
	for key, value := range m.Records() {
		records = append(records, Record{Key: key, Value: value})
	}
	return records
}

func sequence(records []Record) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for _, rec := range records {
			if !yield(rec.Key, rec.Value) {
				return
			}
		}
	}
}

func TestLoad(t *testing.T) {
	sample := sampleMachine(t)
	bootstrap := Bootstrap{Group: 7}
	t.Run("no records", func(t *testing.T) {
		m, err := Load(testBootstrap, sequence(nil))
		require.NoError(t, err)
		require.Equal(t, dump(t, New(testBootstrap)), dump(t, m))
		require.NotEmpty(t, m.TakeChanges())
	})
	t.Run("any order", func(t *testing.T) {
		seed := newSeed()
		t.Logf("seed %d", seed)
		records := recordsOf(sample)
		require.True(t, slices.IsSortedFunc(records, func(a, b Record) int { return bytes.Compare(a.Key, b.Key) }))
		rng := rand.New(rand.NewSource(seed))
		for range 50 {
			rng.Shuffle(len(records), func(i, j int) { records[i], records[j] = records[j], records[i] })
			m, err := Load(bootstrap, sequence(records))
			require.NoError(t, err)
			require.Equal(t, dump(t, sample), dump(t, m))
		}
	})
	t.Run("does not retain input", func(t *testing.T) {
		records := recordsOf(sample)
		m, err := Load(bootstrap, func(yield func(key, value []byte) bool) {
			for _, rec := range records {
				ok := yield(rec.Key, rec.Value)
				clear(rec.Key)
				clear(rec.Value)
				if !ok {
					return
				}
			}
		})
		require.NoError(t, err)
		require.Equal(t, dump(t, sample), dump(t, m))
	})
	t.Run("ignores bootstrap epoch", func(t *testing.T) {
		m, err := Load(Bootstrap{Group: 7, Epoch: 9}, sample.Records())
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
	with := func(change func(*Lease)) Record {
		l := lease
		l.ID.Seq, l.Claims, l.Ticket = 77, claims("other"), 15
		l.Token, _ = token.New(3, 15)
		change(&l)
		return leaseRecord(l)
	}
	// Make ticket 15 valid, so that each case has exactly one defect.
	meta := metaValue{Meta: sample.Meta(), group: 7}
	meta.Counter = 20

	for name, c := range map[string]struct {
		add  Record
		text string
	}{
		"empty key":         {Record{Key: nil, Value: []byte{1}}, "empty key"},
		"unknown kind":      {Record{Key: []byte{9}, Value: []byte{1}}, "unknown kind 9"},
		"short key":         {Record{Key: []byte{2, 0}, Value: []byte{1}}, "1 bytes after the kind, expected 8"},
		"empty value":       {Record{Key: requestKey(recordWaiter, id)}, "record format"},
		"format zero":       {Record{Key: requestKey(recordWaiter, id), Value: []byte{0}}, "record format 0, expected 1"},
		"trailing bytes":    {Record{Key: metaRecord(meta).Key, Value: append(metaRecord(meta).Value, 0)}, "1 trailing bytes"},
		"duplicate meta":    {metaRecord(meta), "duplicate meta"},
		"duplicate session": {sessionRecord(Session{ID: 1}), "duplicate session 1"},
		"session zero":      {sessionRecord(Session{}), "invariant 6"},
		"two holders":       {with(func(l *Lease) { l.Claims = claims("a") }), "held by both 1.1 and 1.77"},
		"duplicate request": {waiterRecord(Lease{ID: id, Claims: claims("x"), TTL: 1, Ticket: 15}), "duplicate request 1.1"},
		"unknown session":   {with(func(l *Lease) { l.ID.Session = 5 }), "session 5 has requests but no record"},
		"duplicate owner":   {sessionRecord(Session{ID: 9, LastUsed: 9, Owner: sampleOwner, Process: Process{Node: 1}}), "only session of its owner"},
		"future batch":      {with(func(l *Lease) { l.LastBatch = 2 }), "invariant 6"},
		"duplicate token":   {with(func(l *Lease) { l.Token = lease.Token }), "invariant 7"},
		"unissued token":    {with(func(l *Lease) { l.Token, _ = token.New(3, 21) }), "invariant 7"},
		"wrong epoch":       {with(func(l *Lease) { l.Token, _ = token.New(2, 15) }), "invariant 7"},
		"zero token":        {with(func(l *Lease) { l.Token = 0 }), "invariant 7"},
		"duplicate ticket":  {with(func(l *Lease) { l.Ticket, l.Token, l.TTL = 1, lease.Token, 3 }), "invariant 9"},
		"unissued ticket":   {with(func(l *Lease) { l.Ticket, l.Token = 21, lease.Token+20 }), "invariant 9"},
		"zero TTL":          {with(func(l *Lease) { l.TTL = 0 }), "invariant 10"},
		"no claims":         {with(func(l *Lease) { l.Claims = nil }), "invariant 10"},
		"unsorted claims":   {with(func(l *Lease) { l.Claims = claims("y", "x") }), "invariant 10"},
		"excess permits":    {with(func(l *Lease) { l.Claims[0].Mode, l.Permits, l.Capacity = Semaphore, 2, 1 }), "invariant 10"},
		"reader and writer": {with(func(l *Lease) { l.Claims = []Claim{{"{c}", Shared}} }), "held by both 2.2 and 1.77"},
		"endless delay":     {requestRecord(delayed, wait, Process{Node: 1}), "invariant 5"},
		"empty extension":   {Record{Key: waiterRecord(wait).Key, Value: append(waiterRecord(wait).Value, 0, 0, 0, 0, 0, 0xc2, 0xc2, 0, 0xc2, 0, 0xc2)}, "empty extension"},
		"zero seq":          {with(func(l *Lease) { l.ID.Seq = 0 }), "invariant 10"},
		"truncated value":   {Record{Key: with(func(*Lease) {}).Key, Value: with(func(*Lease) {}).Value[:9]}, "record 03"},
	} {
		t.Run(name, func(t *testing.T) {
			records := append(recordsOf(sample), c.add)
			records[0] = metaRecord(meta)
			_, err := Load(bootstrap, sequence(records))
			require.ErrorIs(t, err, ErrMalformed)
			require.NotErrorIs(t, err, ErrUnsupportedVersion)
			require.ErrorContains(t, err, c.text)
		})
	}
	t.Run("unmodified record is valid", func(t *testing.T) {
		records := append(recordsOf(sample), with(func(*Lease) {}))
		records[0] = metaRecord(meta)
		_, err := Load(bootstrap, sequence(records))
		require.NoError(t, err)
	})
	t.Run("missing meta", func(t *testing.T) {
		_, err := Load(bootstrap, sequence(recordsOf(sample)[1:]))
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, "missing meta record")
	})
	t.Run("wrong group", func(t *testing.T) {
		_, err := Load(Bootstrap{Group: 8}, sample.Records())
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, "belongs to group 7, expected group 8")
	})
	t.Run("newer version takes precedence", func(t *testing.T) {
		newer := meta
		newer.Version = CurrentVersion + 1
		records := append([]Record{{Key: []byte{9}, Value: []byte{7}}}, recordsOf(sample)[1:]...)
		_, err := Load(bootstrap, sequence(append(records, metaRecord(newer))))
		require.ErrorIs(t, err, ErrUnsupportedVersion)
		require.ErrorContains(t, err, "machine version 2, this binary supports 1")
	})
	t.Run("version zero", func(t *testing.T) {
		older := meta
		older.Version = 0
		_, err := Load(bootstrap, sequence([]Record{metaRecord(older)}))
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, "machine version 0")
	})
	t.Run("newer record format", func(t *testing.T) {
		records := recordsOf(sample)
		records[2].Value[0] = recordFormat + 1
		_, err := Load(bootstrap, sequence(records))
		require.ErrorIs(t, err, ErrUnsupportedVersion)
	})
}

// After any single byte is corrupted, Load must return an error or a machine that
// satisfies the invariants.
func TestLoad_CorruptBytes(t *testing.T) {
	sample := sampleMachine(t)
	for i := range recordsOf(sample) {
		for _, part := range []int{0, 1} {
			for at := 0; ; at++ {
				records := recordsOf(sample)
				bytes := [][]byte{records[i].Key, records[i].Value}[part]
				if at == len(bytes) {
					break
				}
				for _, mask := range []byte{0x01, 0x80, 0xff} {
					bytes[at] ^= mask
					m, err := Load(Bootstrap{Group: 7}, sequence(records))
					bytes[at] ^= mask
					if err == nil {
						require.NoError(t, m.Check())
					}
				}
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

// Invariant 12: equal logs produce equal events, dumps and records.
func TestMachine_Deterministic(t *testing.T) {
	seed := newSeed()
	t.Logf("seed %d", seed)
	log, events, dumps := replayLog(t, seed, testutil.ByTier(200, 400, 400))
	machines := []*Machine{New(testBootstrap), New(testBootstrap), New(testBootstrap)}
	stores := []map[string]string{{}, {}, {}}
	for i, data := range log {
		for n, m := range machines {
			require.Equal(t, events[i], m.Apply(Index(i+1), decode(t, data)), "seed %d: machine %d, events at index %d", seed, n, i+1)
			require.Equal(t, dumps[i], dump(t, m), "seed %d: machine %d, state at index %d", seed, n, i+1)
			// The frequency of TakeChanges must not affect the final records.
			if n != 1 || i%7 == 0 || i == len(log)-1 {
				applyChanges(stores[n], m.TakeChanges())
			}
		}
	}
	require.Equal(t, stores[0], stores[1])
	require.Equal(t, stores[0], stores[2])
	require.Equal(t, recordMap(machines[0]), stores[0])
}

// Invariant 13: a snapshot at any index plus the rest of the log is equivalent to
// the whole log.
func TestLoad_AtEveryIndex(t *testing.T) {
	seed := newSeed()
	t.Logf("seed %d", seed)
	log, events, dumps := replayLog(t, seed, testutil.ByTier(50, 80, 120))
	source := New(testBootstrap)
	for from := 0; from <= len(log); from++ {
		m, err := Load(testBootstrap, source.Records())
		require.NoError(t, err, "seed %d: load at index %d", seed, from)
		require.Empty(t, m.TakeChanges(), "seed %d: changes pending after Load", seed)
		require.Equal(t, dump(t, source), dump(t, m), "seed %d: load at index %d", seed, from)
		stored := recordMap(m)
		for i := from; i < len(log); i++ {
			require.Equal(t, events[i], m.Apply(Index(i+1), decode(t, log[i])), "seed %d: loaded at %d, events at index %d", seed, from, i+1)
			require.Equal(t, dumps[i], dump(t, m), "seed %d: loaded at %d, state at index %d", seed, from, i+1)
			applyChanges(stored, m.TakeChanges())
		}
		require.NoError(t, m.Check(), "seed %d: loaded at %d", seed, from)
		require.Equal(t, recordMap(m), stored, "seed %d: loaded at %d, final records", seed, from)
		if from < len(log) {
			source.Apply(Index(from+1), decode(t, log[from]))
		}
	}
}

func TestSkip_AdvancesOnlyIndex(t *testing.T) {
	m := newGroup(t).m
	m.TakeChanges()
	before := recordMap(m)
	m.Skip(7)
	require.Equal(t, Index(7), m.Meta().Applied)
	changes := m.TakeChanges()
	require.Len(t, changes, 1)
	require.Equal(t, []byte{byte(recordMeta)}, changes[0].Key)
	delete(before, "\x01")
	after := recordMap(m)
	delete(after, "\x01")
	require.Equal(t, before, after)
}
