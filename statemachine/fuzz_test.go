package statemachine

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

// FuzzDecodeBatch checks that the decoder never panics, and that an accepted batch survives a
// round trip.
func FuzzDecodeBatch(f *testing.F) {
	for _, b := range sampleBatches() {
		f.Add(encoded(f, b))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		b, err := DecodeBatch(data)
		if err != nil {
			require.ErrorIs(t, err, ErrMalformed)
			require.NotContains(t, err.Error(), "panicked")
			return
		}
		again, err := AppendBatch(nil, b)
		if err != nil { // short forms, such as nil for a struct, grow
			require.ErrorContains(t, err, fmt.Sprint("limit is ", MaxBatchBytes))
			return
		}
		decoded, err := DecodeBatch(again)
		require.NoError(t, err)
		require.Equal(t, b, decoded)
	})
}

// FuzzLoad checks that Load never panics, and that an accepted state survives a round trip.
func FuzzLoad(f *testing.F) {
	bootstrap := Bootstrap{Group: 7}
	f.Add(New(bootstrap).Snapshot())
	f.Add(sampleMachine(f).Snapshot())
	f.Fuzz(func(t *testing.T, snapshot []byte) {
		m, err := Load(bootstrap, snapshot)
		if err != nil {
			require.NotContains(t, err.Error(), "panicked")
			return
		}
		again, err := Load(bootstrap, m.Snapshot())
		require.NoError(t, err)
		require.Equal(t, m.Snapshot(), again.Snapshot())
	})
}

// FuzzCommands builds a batch from every four input bytes and compares the
// machine with the model.
func FuzzCommands(f *testing.F) {
	// Two members contend for a key, and the holder releases it.
	f.Add([]byte{0, 10, 2, 0, 1, 10, 2, 0, 0, 1, 1, 1, 1, 1, 1, 3, 0, 5, 1, 0})
	// A client reaches its quota, expires and is replaced. Its last batch is repeated.
	f.Add([]byte{4, 10, 1, 20, 4, 1, 1, 1, 4, 1, 2, 2, 5, 10, 1, 0, 4, 9, 2, 0, 5, 10, 1, 0, 0, 12, 2, 0, 5, 8, 0, 0})
	// Two catalogs have the same version.
	f.Add([]byte{0, 10, 2, 0, 0, 14, 2, 'a', 0, 14, 2, 'b'})
	// Two readers hold a key and a writer waits. One reader is revoked and times out.
	f.Add([]byte{0, 10, 2, 0, 0, 3, 1, 1, 0, 3, 2, 1, 0, 1, 3, 1, 0, 15, 1, 0, 8, 11, 0, 0, 0, 5, 2, 0})
	// A permit holder with both delays abandons its lease, and the delays elapse.
	f.Add([]byte{0, 10, 2, 0, 0x60, 4, 2, 1, 0, 4, 1, 1, 0, 6, 2, 0, 8, 11, 0, 1, 8, 11, 0, 0, 8, 11, 0, 0})
	f.Fuzz(func(t *testing.T, data []byte) {
		m := New(testBootstrap)
		ref := newModel()
		var log []Batch
		for index := Index(1); len(data) >= 4 && index < 300; index++ {
			b := fuzzBatch(data[:4], m, log)
			data, log = data[4:], append(log, b)
			require.Equal(t, ref.apply(index, b), m.Apply(index, b))
			require.NoError(t, m.Check())
		}
		require.Equal(t, ref.dump(), dump(t, m))
		loaded, err := Load(testBootstrap, m.Snapshot())
		require.NoError(t, err)
		require.Equal(t, dump(t, m), dump(t, loaded))
	})
}

// fuzzBatch builds a batch from four bytes: the owner and flags, the command and two
// arguments, usually a seq and a key set.
func fuzzBatch(data []byte, m *Machine, log []Batch) Batch {
	n := uint64(1 + data[0]%8)
	seq := Seq(data[2])
	ttl := time.Duration(1 + data[2]%3)
	s := m.SessionState(owner(n))
	switch op := data[1] & 0x0f; {
	case op == 12 && len(log) > 0:
		return log[int(data[2])%len(log)]
	case op == 10 || s.Session == 0:
		c := OpenSession{Owner: owner(n), Process: Process{Client: "app"}, MaxSessions: uint64(data[2] % 5), MaxBytes: 64 * uint64(data[3])}
		if n <= 4 {
			c.Process = Process{Node: NodeID(1 + n%3)}
		}
		return Batch{Commands: []Command{c}}
	case op == 9:
		return Batch{Commands: []Command{Expire{Session: s.Session, LastBatch: s.LastBatch, TTL: ttl}}}
	case op == 14:
		return Batch{Commands: []Command{SetCatalog{Version: uint64(data[2]), Data: string(data[3:])}}}
	case op == 15:
		return Batch{Commands: []Command{Revoke{Key: string(rune('a' + data[3]%8)), Token: token.Token(data[2])}}}
	case op == 11 && data[0]&8 != 0 && len(m.Timers()) > 0:
		timers := m.Timers()
		return Batch{Commands: []Command{AdvanceTimer{timers[int(data[2])%len(timers)].Timer, time.Duration(data[3] % 4), 0}}}
	case op == 11:
		return Batch{Commands: []Command{ExpireMaxHold{Lease: leaseID(s.Session, seq)}}}
	}
	b := Batch{Session: s.Session, Owner: owner(n), Number: s.LastBatch + 1, WallTime: int64(data[0])}
	switch op := data[1] & 0x0f; op {
	case 0, 1, 2, 3, 4:
		a := Acquire{Seq: seq, Wait: data[1]&0x80 == 0, TTL: ttl, MaxHold: time.Duration(data[1] >> 6), MaxWaiters: uint64(data[1] >> 4 & 0x03)}
		a.MinHold, a.LockDelay = time.Duration(data[0]>>4&3), time.Duration(data[0]>>6)
		if op == 4 {
			a.Permits, a.Capacity = uint32(data[2]%4), uint32(2+data[2]>>7)
		}
		for i := range 8 {
			mode := []Mode{Exclusive, Exclusive, Exclusive + Mode(i%2), Shared, Semaphore}[op]
			if data[3]&(1<<i) != 0 {
				a.Claims = append(a.Claims, Claim{Key: string(rune('a' + i)), Mode: mode})
			}
		}
		b.Commands = []Command{a}
	case 5, 6:
		b.Commands = []Command{Release{Seq: seq, Abandoned: op == 6}}
	case 7:
		b.Commands = []Command{Cancel{Seq: seq}}
	case 8:
		b.Commands = []Command{CloseSession{}}
	case 13:
		b.Owner = owner(uint64(data[2]))
	}
	return b
}
