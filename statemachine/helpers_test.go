package statemachine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var testBootstrap = Bootstrap{Group: 1, Members: []NodeID{1, 2, 3}}

// group wraps a machine and numbers each node's batches.
type group struct {
	t      testing.TB
	m      *Machine
	number map[NodeID]BatchNumber
}

func newGroup(t testing.TB) *group {
	return &group{t: t, m: newMachine(), number: make(map[NodeID]BatchNumber)}
}

// newMachine returns an empty machine that is already at CurrentVersion.
func newMachine() *Machine {
	m := New(testBootstrap)
	m.meta.Version = CurrentVersion
	return m
}

// node applies the node's next batch in incarnation 1 and returns the events that
// follow Applied.
func (g *group) node(node NodeID, commands ...Command) []Event {
	g.number[node]++
	events := g.m.Apply(g.m.Meta().Applied+1, Batch{
		Node: node, Incarnation: 1, Number: g.number[node], MaxVersion: CurrentVersion, Commands: commands,
	})
	require.Equal(g.t, Applied{Node: node, Incarnation: 1, Number: g.number[node]}, events[0])
	return events[1:]
}

// leader applies a leader batch.
func (g *group) leader(commands ...Command) []Event {
	return g.m.Apply(g.m.Meta().Applied+1, Batch{Commands: commands})
}

// expire returns the Expire that a leader would propose now.
func (g *group) expire(node NodeID, ttl time.Duration) Expire {
	return Expire{Node: node, Incarnation: 1, LastBatch: g.number[node], TTL: ttl}
}

func acquire(seq Seq, keys ...string) Acquire {
	return Acquire{Seq: seq, Claims: claims(keys...), TTL: 10 * time.Second}
}

func waitFor(seq Seq, keys ...string) Acquire {
	a := acquire(seq, keys...)
	a.Wait = true
	return a
}

func claims(keys ...string) []Claim {
	var claims []Claim
	for _, key := range keys {
		claims = append(claims, Claim{Key: key, Mode: Exclusive})
	}
	return claims
}

func leaseID(node NodeID, seq Seq) LeaseID { return LeaseID{Node: node, Incarnation: 1, Seq: seq} }

// only returns the events of type E.
func only[E Event](events []Event) []E {
	var picked []E
	for _, e := range events {
		if e, ok := e.(E); ok {
			picked = append(picked, e)
		}
	}
	return picked
}

// applyChanges writes changed records to a map that acts as the store.
func applyChanges(stored map[string]string, changes []Record) {
	for _, rec := range changes {
		if rec.Value == nil {
			delete(stored, string(rec.Key))
		} else {
			stored[string(rec.Key)] = string(rec.Value)
		}
	}
}

// recordMap returns all records of m, indexed by key.
func recordMap(m *Machine) map[string]string {
	stored := make(map[string]string)
	applyChanges(stored, recordsOf(m))
	return stored
}

func dump(t testing.TB, m *Machine) string {
	var text strings.Builder
	require.NoError(t, m.Dump(&text))
	return text.String()
}

func metaRecord(v metaValue) Record  { return newRecordWriter(0).meta(v) }
func sessionRecord(p Session) Record { return newRecordWriter(0).session(p) }
func leaseRecord(l Lease) Record     { return newRecordWriter(0).lease(l) }
func waiterRecord(w Waiter) Record   { return newRecordWriter(0).waiter(w) }
func requestKey(kind recordKind, id LeaseID) []byte {
	return newRecordWriter(0).deletion(kind, id).Key
}

// eventText returns the events as text, one line each.
func eventText(events []Event) string {
	var l strings.Builder
	for _, e := range events {
		switch e := e.(type) {
		case Applied:
			fmt.Fprintf(&l, "applied %d.%d#%d", e.Node, e.Incarnation, e.Number)
		case BatchRejected:
			fmt.Fprintf(&l, "rejected batch %d.%d#%d %s, session is at %d.%d#%d",
				e.Node, e.Incarnation, e.Number, e.Reason, e.Known.Node, e.Known.Incarnation, e.Known.LastBatch)
		case Granted:
			fmt.Fprintf(&l, "granted %v token=%d last=%d", e.Lease, uint64(e.Token), e.LastBatch)
		case Queued:
			fmt.Fprintf(&l, "queued %v", e.Lease)
			if e.Token != 0 {
				fmt.Fprintf(&l, " token=%d", uint64(e.Token))
			}
			if e.Predecessor != 0 {
				fmt.Fprintf(&l, " predecessor=%d", e.Predecessor)
			}
		case CommandRejected:
			fmt.Fprintf(&l, "rejected %d.%d#%d command=%d", e.Node, e.Incarnation, e.Number, e.Ordinal)
			if e.Seq != 0 {
				fmt.Fprintf(&l, " seq=%d", e.Seq)
			}
			fmt.Fprintf(&l, " %s", e.Reason)
			for _, h := range e.Holders {
				fmt.Fprintf(&l, ", %q is held by %v token=%d ttl=%v", h.Key, h.Lease, uint64(h.Token), h.TTL)
				if h.Since != 0 {
					fmt.Fprintf(&l, " since=%d", h.Since)
				}
				if h.RequestID != "" || h.Metadata != "" {
					fmt.Fprintf(&l, " request=%q metadata=%q", h.RequestID, h.Metadata)
				}
			}
		case Ended:
			fmt.Fprintf(&l, "ended %v %s", e.Lease, e.Reason)
			if e.Waiting {
				l.WriteString(" while waiting")
			}
		}
		l.WriteString("\n")
	}
	return l.String()
}
