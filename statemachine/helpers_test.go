package statemachine

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// testVersion exists only in tests, so that a group has a version to upgrade to.
const testVersion = CurrentVersion + 1

var testBootstrap = Bootstrap{Group: 1, MaxVersion: testVersion}

// members is the number of sessions that newGroup opens.
const members = 3

// group wraps a machine and builds its batches.
type group struct {
	t testing.TB
	m *Machine
}

// newGroup returns a group in which sessions 1 to 3 belong to the owner and the
// member with the same number.
func newGroup(t testing.TB) *group { return newGroupWithCounter(t, 0) }

func newGroupWithCounter(t testing.TB, counter uint64) *group {
	g := &group{t: t, m: New(Bootstrap{Group: testBootstrap.Group, Counter: counter, MaxVersion: testVersion})}
	for n := range uint64(members) {
		g.open(OpenSession{Owner: owner(n + 1), Process: Process{Node: NodeID(n + 1)}, MaxSessions: members})
	}
	return g
}

func owner(n uint64) (o Owner) {
	binary.LittleEndian.PutUint64(o[:], n)
	return o
}

// open applies c, which must create a session.
func (g *group) open(c OpenSession) SessionID {
	opened := only[SessionOpened](g.control(c))
	require.Len(g.t, opened, 1)
	return opened[0].Session
}

// batch returns the session's next batch.
func (g *group) batch(id SessionID, commands ...Command) Batch {
	s, _ := g.m.Session(id)
	return Batch{Session: id, Owner: s.Owner, Number: s.LastBatch + 1, Commands: commands}
}

func (g *group) apply(b Batch) []Event { return g.m.Apply(g.m.Meta().Applied+1, b) }

// send applies the session's next batch and returns the events that follow
// Applied.
func (g *group) send(id SessionID, commands ...Command) []Event {
	b := g.batch(id, commands...)
	events := g.apply(b)
	require.Equal(g.t, Applied{Session: id, Number: b.Number}, events[0])
	return events[1:]
}

// control applies a control batch.
func (g *group) control(commands ...Command) []Event { return g.apply(Batch{Commands: commands}) }

// expire returns the Expire that a leader would propose now.
func (g *group) expire(id SessionID, ttl time.Duration) Expire {
	s, _ := g.m.Session(id)
	return Expire{Session: id, LastBatch: s.LastBatch, TTL: ttl}
}

// restart reloads the machine from its snapshot.
func (g *group) restart() {
	m, err := Load(testBootstrap, g.m.Snapshot())
	require.NoError(g.t, err)
	g.m = m
}

func acquire(seq Seq, keys ...string) Acquire {
	return Acquire{Seq: seq, Claims: claims(keys...), TTL: 10 * time.Second}
}

func waitFor(seq Seq, keys ...string) Acquire {
	a := acquire(seq, keys...)
	a.Wait = true
	return a
}

// inMode returns a with the given options, and with all claims in the given mode.
func inMode(a Acquire, mode Mode, o Options) Acquire {
	a.Claims, a.Options = slices.Clone(a.Claims), o
	for i := range a.Claims {
		a.Claims[i].Mode = mode
	}
	return a
}

func claims(keys ...string) []Claim {
	var claims []Claim
	for _, key := range keys {
		claims = append(claims, Claim{Key: key, Mode: Exclusive})
	}
	return claims
}

func leaseID(id SessionID, seq Seq) LeaseID { return LeaseID{Session: id, Seq: seq} }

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

func dump(t testing.TB, m *Machine) string {
	var text strings.Builder
	require.NoError(t, m.Dump(&text))
	return text.String()
}

// eventText returns the events as text, one line each.
func eventText(events []Event) string {
	var l strings.Builder
	for _, e := range events {
		switch e := e.(type) {
		case SessionOpened:
			fmt.Fprintf(&l, "opened session %d owner=%02x", e.Session, e.Owner[0])
		case SessionRejected:
			fmt.Fprintf(&l, "rejected session owner=%02x%s", e.Owner[0], quotaText(e.Quota))
		case SessionDeleted:
			fmt.Fprintf(&l, "deleted session %d", e.Session)
		case Applied:
			fmt.Fprintf(&l, "applied %d#%d", e.Session, e.Number)
		case Granted:
			fmt.Fprintf(&l, "granted %v token=%d last=%d", e.Lease, uint64(e.Token), e.LastBatch)
		case Queued:
			fmt.Fprintf(&l, "queued %v token=%d", e.Lease, uint64(e.Token))
			if e.Predecessor != 0 {
				fmt.Fprintf(&l, " predecessor=%d", e.Predecessor)
			}
		case CommandRejected:
			fmt.Fprintf(&l, "rejected %d#%d command=%d", e.Session, e.Number, e.Ordinal)
			if e.Seq != 0 {
				fmt.Fprintf(&l, " seq=%d", e.Seq)
			}
			fmt.Fprintf(&l, " %s%s", e.Reason, quotaText(e.Quota))
			if e.Mismatch != nil {
				fmt.Fprintf(&l, " %+v", *e.Mismatch)
			}
			for _, h := range e.Holders {
				fmt.Fprintf(&l, ", %q is held by %v token=%d ttl=%v", h.Key, h.Lease, uint64(h.Token), h.TTL)
				l.WriteString(field(" (%v)", h.Delay) + textIf(" revoked", h.Revoked))
				if h.Since != 0 {
					fmt.Fprintf(&l, " since=%d", h.Since)
				}
				if h.RequestID != "" || h.Metadata != "" {
					fmt.Fprintf(&l, " request=%q metadata=%q", h.RequestID, h.Metadata)
				}
			}
		case Contended:
			fmt.Fprintf(&l, "contended %v", e.Lease)
		case Revoked:
			fmt.Fprintf(&l, "revoked %v%s%s", e.Lease, field(" by=%s", e.By), field(" reason=%s", e.Reason))
		case TimerStarted:
			fmt.Fprintf(&l, "started %v of %v for %v", e.Kind, e.Lease, e.Duration)
		case TimerStopped:
			fmt.Fprintf(&l, "stopped %v of %v", e.Kind, e.Lease)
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

func quotaText(q *QuotaExceeded) string {
	if q == nil {
		return ""
	}
	text := fmt.Sprintf(": %s has %d of %d %v", tenantText(q.Tenant), q.Used, q.Quota, q.Resource)
	return text + textIf(fmt.Sprintf(", %s has %d", tenantText(q.Largest), q.LargestUsed), q.LargestUsed > 0)
}

func tenantText(p Process) string { return p.String() + textIf(" (admin)", p.Admin) }
