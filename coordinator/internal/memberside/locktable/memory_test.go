package locktable

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
	sm "github.com/palisade-go/palisade/statemachine"
)

const (
	heapPerCountedByte = 1.7 // as in docs/reference/clusters.md
	heapPerSession     = 2 << 10
)

// clientLog applies the entries of clients with the longest names.
type clientLog struct {
	t       *testing.T
	table   *Table
	session sm.SessionID // the latest
	owner   sm.Owner
}

func (l *clientLog) next() sm.Index { return l.table.Stats().AppliedIndex + 1 }

func (l *clientLog) apply(b sm.Batch) {
	data, err := sm.AppendBatch(nil, b)
	require.NoError(l.t, err)
	l.table.Apply([]Entry{{Index: l.next(), Data: data}})
}

func (l *clientLog) open() {
	l.session = sm.SessionID(l.next())
	copy(l.owner[:], fmt.Sprint(l.session))
	name := strings.Repeat("n", sm.MaxNameBytes)
	open := sm.OpenSession{Owner: l.owner, Process: sm.Process{Client: name, Instance: name}, MaxSessions: 1000}
	l.table.Apply([]Entry{{Index: l.next(), Data: protocol.OpenBatch(open)}})
}

func (l *clientLog) send(commands ...sm.Command) {
	l.apply(sm.Batch{Session: l.session, Owner: l.owner, Number: sm.BatchNumber(l.next()), Commands: commands})
}

func (l *clientLog) countedBytes() float64 {
	return float64(l.table.machine.Usage(sm.Process{}, 1, sm.Limits{})[0].Bytes)
}

// The heap includes the timers of package expiry.
func TestTable_CountedBytesBoundMemory(t *testing.T) {
	const keys = 2000 // just after the maps have grown
	for name, request := range map[string]func(*clientLog, sm.Acquire){
		"lease": func(l *clientLog, a sm.Acquire) { l.send(a) },
		"waiter": func(l *clientLog, a sm.Acquire) {
			a.Claims[0].Key = "key"
			a.Wait = true
			a.Holding = make([]sm.LeaseRef, 1)
			l.send(a)
		},
		"long strings": func(l *clientLog, a sm.Acquire) {
			a.Claims[0].Key = fmt.Sprintf("%0*d", sm.MaxKeyBytes, a.Seq)
			a.Metadata = strings.Repeat("m", sm.MaxMetadataBytes)
			l.send(a)
		},
		"semaphore with its own TTL": func(l *clientLog, a sm.Acquire) {
			a.Claims[0].Mode = sm.Semaphore
			a.Options = sm.Options{Permits: 1, Capacity: 2}
			a.TTL += time.Duration(a.Seq)
			l.send(a)
		},
		"many shared keys": func(l *clientLog, a sm.Acquire) {
			a.Claims = nil
			for i := range sm.MaxClaims {
				a.Claims = append(a.Claims, sm.Claim{Key: fmt.Sprintf("%d/%03d", a.Seq, i), Mode: sm.Shared})
			}
			if a.Seq%sm.MaxClaims == 0 {
				l.send(a)
			}
		},
		"max hold": func(l *clientLog, a sm.Acquire) {
			a.Claims[0].Mode = sm.Shared
			a.Tentative = true
			a.MaxHold = time.Hour
			l.send(a)
		},
		"minimum hold and lock-delay": func(l *clientLog, a sm.Acquire) {
			a.Claims[0].Mode = sm.Shared
			a.Options = sm.Options{MinHold: time.Hour, LockDelay: time.Minute}
			l.send(a, sm.Release{Seq: a.Seq, Abandoned: true})
		},
		"detached lock": func(l *clientLog, a sm.Acquire) {
			l.send(a)
			key, _ := l.table.machine.KeySummary(a.Claims[0].Key, 0)
			holder := key.Holders[0]
			lock := sm.DetachedLock{Key: holder.Key, Token: holder.Token}
			l.apply(sm.Batch{Commands: []sm.Command{sm.Detach{DetachedLock: lock, Lease: holder.Lease, Owner: l.owner, Duration: time.Hour}}})
			l.send(sm.Release{Seq: a.Seq, Abandoned: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			table, _ := newTable()
			l := &clientLog{t: t, table: table}
			l.open()
			empty := float64(testutil.HeapBytes())
			for seq := range sm.Seq(keys) {
				request(l, acquireMany(seq+1, 1, "")[0].(sm.Acquire))
			}
			applied := (float64(testutil.HeapBytes()) - empty) / l.countedBytes()

			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			parts := table.machine.SnapshotParts()
			runtime.ReadMemStats(&after)
			saving := float64(after.TotalAlloc-before.TotalAlloc) / l.countedBytes()

			require.NoError(t, table.Restore(slices.Concat(parts...)))
			restored := (float64(testutil.HeapBytes()) - empty) / l.countedBytes()
			t.Logf("per counted byte: %.2f applied, %.2f restored, %.2f allocated by a snapshot", applied, restored, saving)
			require.Less(t, max(applied, restored, saving), heapPerCountedByte)
		})
	}
}

// Each session takes many leases with different TTLs, and keeps one.
func TestTable_SessionFreesMemoryOfEndedRequests(t *testing.T) {
	const sessions, leases = 50, 500
	table, _ := newTable()
	l := &clientLog{t: t, table: table}
	var acquires, releases []sm.Command
	for i, c := range acquireMany(1, leases, "key") {
		a := c.(sm.Acquire)
		a.TTL += time.Duration(i)
		acquires = append(acquires, a)
		releases = append(releases, sm.Release{Seq: a.Seq})
	}
	empty := int(testutil.HeapBytes())
	for range sessions {
		l.open()
		l.send(acquires...)
		l.send(releases[1:]...)
	}
	require.Less(t, (int(testutil.HeapBytes())-empty)/sessions, heapPerSession)
	require.Equal(t, sessions, table.machine.Stats().Leases)
	runtime.KeepAlive(acquires)
	runtime.KeepAlive(releases)
}

// A replica that has fallen behind gets its whole backlog in one call. These requests are all
// rejected, so they do not count as work either.
func TestTable_ApplyDecodesBacklogInParts(t *testing.T) {
	const count = 40
	table, sink := newTable()
	invalid := make([]sm.Command, sm.MaxCommands)
	for i := range invalid {
		invalid[i] = sm.Acquire{}
	}
	var entries []Entry
	for i := range sm.Index(count) {
		entries = append(entries, batch(t, i+2, invalid...))
	}
	before := int(testutil.HeapBytes())
	sink.onApplied = func() {
		if len(sink.entries) == count/2 {
			require.Less(t, int(testutil.HeapBytes())-before, 8<<20)
		}
	}
	table.Apply(entries)
	require.Len(t, sink.entries, count)
}
