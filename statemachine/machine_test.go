package statemachine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestApply_PanicsWithoutChangingState(t *testing.T) {
	t.Run("stale index", func(t *testing.T) {
		g := newGroup(t)
		g.m.Apply(5, Batch{})
		before := dump(t, g.m)
		require.PanicsWithError(t, "statemachine: index 5 applied after index 5", func() { g.m.Apply(5, Batch{}) })
		require.PanicsWithError(t, "statemachine: index 4 applied after index 5", func() { g.m.Skip(4) })
		require.Equal(t, before, dump(t, g.m))
		g.m.Apply(9, Batch{}) // gaps are allowed, because Raft has entries of its own
		require.Equal(t, Index(9), g.m.Meta().Applied)
	})
	t.Run("unsupported version", func(t *testing.T) {
		g := newGroup(t)
		g.control(Upgrade{Version: testVersion + 1})
		require.Equal(t, testVersion+1, g.m.Meta().Version)
		before := dump(t, g.m)
		defer func() {
			err, ok := recover().(error)
			require.True(t, ok)
			require.ErrorIs(t, err, ErrUnsupportedVersion)
			require.Equal(t, before, dump(t, g.m))
			_, err = Load(testBootstrap, g.m.Snapshot())
			require.ErrorIs(t, err, ErrUnsupportedVersion)
		}()
		g.control()
	})
}

func TestApply_RejectsNilAndPointerCommands(t *testing.T) {
	g := newGroup(t)
	a := acquire(1, "a")
	for i, e := range g.send(1, nil, &a, &CloseSession{}) {
		require.Equal(t, CommandRejected{Session: 1, Number: 1, Ordinal: i, Reason: RejectedInvalid}, e)
	}
	require.Equal(t, []Event{CommandRejected{Reason: RejectedInvalid}}, g.control(nil))
	require.NoError(t, g.m.Check())
}

func TestApply_DoesNotReuseEvents(t *testing.T) {
	g := newGroup(t)
	first := g.send(1, acquire(1, "a"))
	kept := eventText(first)
	g.send(2, acquire(1, "b"), acquire(2, "c"))
	require.Equal(t, kept, eventText(first))
}

// The decoder enforces the same limit, so scenarios cannot cover this.
func TestOpenSession_NameLength(t *testing.T) {
	g := newGroup(t)
	long := strings.Repeat("n", MaxNameBytes)
	for _, p := range []Process{{Client: long + "n"}, {Client: "app", Instance: long + "n"}} {
		require.Equal(t, []Event{CommandRejected{Reason: RejectedInvalid}}, g.control(OpenSession{Owner: owner(9), Process: p, MaxSessions: 1}))
	}
	g.open(OpenSession{Owner: owner(9), Process: Process{Client: long, Instance: long}, MaxSessions: 1})
	g.restart()
}

// A longer revocation could not be stored.
func TestRevoke_ReasonLength(t *testing.T) {
	g := newGroup(t)
	g.send(1, acquire(1, "k"))
	long := strings.Repeat("r", MaxReasonBytes)
	require.Empty(t, g.control(Revoke{"k", 1, Revocation{By: long + "r"}, false}, Revoke{"k", 1, Revocation{Reason: long + "r"}, false}))
	g.control(Revoke{"k", 1, Revocation{long, long}, false})
	g.restart()
	require.Equal(t, &Revocation{long, long}, g.m.SessionState(owner(1)).Requests[0].Revoked)
}

func TestReasons_String(t *testing.T) {
	require.Equal(t, "TimerKind(0)", TimerKind(0).String())
	require.Equal(t, "no session", RejectedNoSession.String())
	require.Equal(t, "queue full", RejectedQueueFull.String())
	require.Equal(t, "CommandRejectReason(99)", CommandRejectReason(99).String())
	require.Equal(t, "EndReason(0)", EndReason(0).String())
}

// Changing a limit requires a new machine version.
func TestLimits_Unchanged(t *testing.T) {
	require.Equal(t, 512, MaxKeyBytes)
	require.Equal(t, 1024, MaxMetadataBytes)
	require.Equal(t, 128, MaxTraceBytes)
	require.Equal(t, 128, MaxRequestIDBytes)
	require.Equal(t, 128, MaxNameBytes)
	require.Equal(t, 128, MaxClaims)
	require.Equal(t, 4096, MaxCommands)
	require.Equal(t, 4<<20, MaxBatchBytes)
	require.Equal(t, 1000, MaxExpiriesPerEntry)
	require.Equal(t, 128, MaxHolding)
	require.Equal(t, 512, MaxReasonBytes)
	require.Equal(t, 24*time.Hour, MaxMinHold)
	require.Equal(t, time.Minute, MaxLockDelay)
	require.Equal(t, Version(1), CurrentVersion)
}

func manyKeys(n int) []string {
	keys := make([]string, n)
	for i := range keys {
		keys[i] = fmt.Sprintf("key-%05d", i)
	}
	return keys
}

func TestAcquire_Validation(t *testing.T) {
	long := strings.Repeat("k", MaxKeyBytes)
	with := func(change func(*Acquire)) Acquire {
		a := acquire(1, "k")
		change(&a)
		return a
	}
	for name, c := range map[string]struct {
		acquire Acquire
		granted bool
	}{
		"longest key":         {acquire(1, long), true},
		"key too long":        {acquire(1, long+"k"), false},
		"empty key":           {acquire(1, ""), false},
		"most claims":         {acquire(1, manyKeys(MaxClaims)...), true},
		"too many claims":     {acquire(1, manyKeys(MaxClaims+1)...), false},
		"no claims":           {acquire(1), false},
		"unsorted claims":     {acquire(1, "b", "a"), false},
		"duplicate claims":    {acquire(1, "a", "a"), false},
		"zero seq":            {acquire(0, "a"), false},
		"longest trace":       {with(func(a *Acquire) { a.Trace = strings.Repeat("t", MaxTraceBytes) }), true},
		"trace too long":      {with(func(a *Acquire) { a.Trace = strings.Repeat("t", MaxTraceBytes+1) }), false},
		"longest metadata":    {with(func(a *Acquire) { a.Metadata = strings.Repeat("m", MaxMetadataBytes) }), true},
		"metadata too long":   {with(func(a *Acquire) { a.Metadata = strings.Repeat("m", MaxMetadataBytes+1) }), false},
		"longest request ID":  {with(func(a *Acquire) { a.RequestID = strings.Repeat("r", MaxRequestIDBytes) }), true},
		"request ID too long": {with(func(a *Acquire) { a.RequestID = strings.Repeat("r", MaxRequestIDBytes+1) }), false},
		"smallest TTL":        {with(func(a *Acquire) { a.TTL = 1 }), true},
		"zero TTL":            {with(func(a *Acquire) { a.TTL = 0 }), false},
		"negative TTL":        {with(func(a *Acquire) { a.TTL = -time.Second }), false},
		"negative max hold":   {with(func(a *Acquire) { a.MaxHold = -1 }), false},
		"negative min hold":   {with(func(a *Acquire) { a.MinHold = -1 }), false},
		"min hold too long":   {with(func(a *Acquire) { a.MinHold = MaxMinHold + 1 }), false},
		"negative lock-delay": {with(func(a *Acquire) { a.LockDelay = -1 }), false},
		"lock-delay too long": {with(func(a *Acquire) { a.LockDelay = MaxLockDelay + 1 }), false},
		"most held leases":    {with(func(a *Acquire) { a.Holding = make([]LeaseRef, MaxHolding) }), true},
		"holding too long":    {with(func(a *Acquire) { a.Holding = make([]LeaseRef, MaxHolding+1) }), false},
		"zero mode":           {with(func(a *Acquire) { a.Claims[0].Mode = 0 }), false},
		"unknown mode":        {with(func(a *Acquire) { a.Claims[0].Mode = Semaphore + 1 }), false},
		"not in byte order":   {acquire(1, "\x00", "\xff\xfe", "é"), false},
		"binary keys":         {acquire(1, "\x00", "é", "\xff\xfe"), true},
	} {
		t.Run(name, func(t *testing.T) {
			g := newGroup(t)
			before := g.m.Stats()
			events := g.send(1, c.acquire)
			require.Len(t, events, 1)
			if c.granted {
				require.IsType(t, Granted{}, events[0])
			} else {
				require.Equal(t, CommandRejected{Session: 1, Number: 1, Seq: c.acquire.Seq, Reason: RejectedInvalid}, events[0])
				require.Equal(t, before, g.m.Stats())
				require.Zero(t, g.m.Meta().Counter)
			}
			require.NoError(t, g.m.Check())
		})
	}
}

func TestAcquire_ComparesKeysBytewise(t *testing.T) {
	odd := []string{" ", "/", "a", "a/", "/a", "a//b", "a/b", "a\x00b", "a\x00", "\x00", "\xff", "\xc3\xa9", "e\xcc\x81", "..", ".",
		"A", strings.Repeat("a", MaxKeyBytes), strings.Repeat("a", MaxKeyBytes-1), "{a}", "a,b"}
	for i, held := range odd {
		g := newGroup(t)
		require.IsType(t, Granted{}, g.send(1, acquire(1, held))[0])
		for j, other := range odd {
			events := g.send(2, acquire(Seq(j+1), other))
			if i == j {
				require.Equal(t, RejectedLocked, events[0].(CommandRejected).Reason, "%q", held)
			} else {
				require.IsType(t, Granted{}, events[0], "%q while %q is held", other, held)
			}
		}
		require.NoError(t, g.m.Check())
	}
}

// A small batch must not make every replica build megabytes of events.
func TestApply_LimitsHoldersPerEntry(t *testing.T) {
	g := newGroup(t)
	g.send(1, acquire(1, "a", "b"))
	var tries []Command
	for i := range maxHoldersPerEntry/2 + 1 {
		tries = append(tries, acquire(Seq(i+1), "a", "b"))
	}
	for range 2 {
		rejected := only[CommandRejected](g.send(2, tries...))
		require.Len(t, rejected[len(tries)-2].Holders, 2)
		require.Len(t, rejected[len(tries)-1].Holders, 1)
	}
}

func TestSessionState_KeepsLatestRevocations(t *testing.T) {
	g := newGroup(t)
	apply := func(b Batch) { g.m.Apply(g.m.Meta().Applied+1, b) }
	var want []RevokedRequest
	for seq := Seq(1); seq <= MaxRevoked+1; seq++ {
		send := func(c Command) {
			apply(Batch{Session: 1, Owner: owner(1), Number: g.m.SessionState(owner(1)).LastBatch + 1, Commands: []Command{c}})
		}
		send(Acquire{Seq: seq, Claims: claims("k"), TTL: time.Second})
		apply(Batch{Commands: []Command{Revoke{Key: "k", Token: g.m.SessionState(owner(1)).Requests[0].Token}}})
		send(Cancel{seq})
		want = append(want, RevokedRequest{Seq: seq})
	}
	require.Equal(t, want[1:], g.m.SessionState(owner(1)).Revoked)
}
