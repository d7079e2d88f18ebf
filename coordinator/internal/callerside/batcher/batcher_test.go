package batcher

import (
	"flag"
	"fmt"
	"math"
	"math/rand"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

var replay = flag.Int64("seed", 0, "seed for randomized tests; 0 picks a new one")

var self = statemachine.Owner{7}

func newBatcher() *Batcher {
	b := New(self)
	b.SetSession(3)
	return b
}

func acquire(seq statemachine.Seq, keys ...string) statemachine.Acquire {
	if len(keys) == 0 {
		keys = []string{"k"}
	}
	a := statemachine.Acquire{Seq: seq, TTL: time.Second, Wait: true}
	for _, key := range keys {
		a.Claims = append(a.Claims, statemachine.Claim{Key: key, Mode: statemachine.Exclusive})
	}
	return a
}

func build(t *testing.T, b *Batcher, now time.Duration, commands ...statemachine.Command) *Inflight {
	t.Helper()
	for _, c := range commands {
		b.Add(c)
	}
	f, err := b.Build(clock.Instant(now), 1, 0, math.MaxInt, keep)
	require.NoError(t, err)
	return f
}

func numbers(batches []*Inflight) []statemachine.BatchNumber {
	var n []statemachine.BatchNumber
	for _, f := range batches {
		n = append(n, f.Number)
	}
	return n
}

func TestBuild_Header(t *testing.T) {
	b := newBatcher()
	for i := 1; i <= 5; i++ {
		require.EqualValues(t, i, b.Next())
		f := build(t, b, time.Duration(i)*time.Second, statemachine.Release{Seq: statemachine.Seq(i)})
		require.EqualValues(t, i, f.Number)
		require.Equal(t, clock.Instant(time.Duration(i)*time.Second), f.FirstSend)
		sent, err := statemachine.DecodeBatch(f.Data)
		require.NoError(t, err)
		require.Equal(t, statemachine.Batch{
			Session: 3, Owner: self, Number: f.Number, Nonces: make([]statemachine.Nonce, len(b.Inflight())+1), WallTime: 1, Commands: f.Commands,
		}, sent)
		if i > 2 {
			b.Settle(f.Number)
		}
	}
}

func TestBuild_Empty(t *testing.T) {
	b := newBatcher()
	f := build(t, b, 0)
	require.Empty(t, f.Commands)
	sent, err := statemachine.DecodeBatch(f.Data)
	require.NoError(t, err)
	require.Empty(t, sent.Commands)
}

func TestBuild_ReleasesFirst(t *testing.T) {
	b := newBatcher()
	got := build(t, b, 0, acquire(1), statemachine.Release{Seq: 9}, acquire(2), statemachine.Cancel{Seq: 3}).Commands
	require.Equal(t, []statemachine.Command{statemachine.Release{Seq: 9}, statemachine.Cancel{Seq: 3}, acquire(1), acquire(2)}, got)
	require.Zero(t, b.Pending())
}

func TestBuild_ReleasesFirstAcrossBatches(t *testing.T) {
	b := newBatcher()
	b.Add(acquire(1))
	for seq := range statemachine.Seq(MaxCommands + 1) {
		b.Add(statemachine.Release{Seq: seq + 2})
	}
	require.NotContains(t, build(t, b, 0).Commands, acquire(1))
	require.Equal(t, []statemachine.Command{statemachine.Release{Seq: MaxCommands + 2}, acquire(1)}, build(t, b, 0).Commands)
}

func TestRoomAt(t *testing.T) {
	const ms, anyTime, notUntilSettled = time.Millisecond, math.MinInt64, math.MaxInt64
	tests := []struct {
		name      string
		roundTrip time.Duration
		batches   int
		interval  time.Duration
		metadata  int // bytes in each batch
		now       time.Duration
		want      time.Duration
	}{
		{name: "few batches", batches: BaseInflight - 1, metadata: 1000, now: time.Hour, want: anyTime},
		{name: "burst", roundTrip: 30 * ms, batches: BaseInflight, want: minSpacing},
		{name: "short round trip", roundTrip: 30 * ms, batches: 11, interval: 3 * ms, want: 30*ms + minSpacing},
		{name: "long round trip", roundTrip: 320 * ms, batches: 33, interval: 10 * ms, want: 330 * ms},
		{name: "unknown round trip", batches: BaseInflight, want: notUntilSettled},
		{name: "limit", roundTrip: time.Second, batches: MaxInflight, interval: ms, want: notUntilSettled},
		{name: "large batches", roundTrip: time.Second, batches: MaxInflight - 1, interval: ms, metadata: 1024, want: notUntilSettled},
		{name: "busy group", roundTrip: 2 * ms, batches: BaseInflight, interval: 3 * ms, want: notUntilSettled},
		{name: "outage", roundTrip: 30 * ms, batches: BaseInflight, now: 46 * ms, want: notUntilSettled},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			b := newBatcher()
			b.roundTrip = tc.roundTrip
			for i := range tc.batches {
				a := acquire(statemachine.Seq(i + 1))
				a.Metadata = strings.Repeat("m", tc.metadata)
				build(t, b, time.Duration(i)*tc.interval, a)
			}
			at, ok := b.RoomAt(clock.Instant(tc.now))
			if !ok {
				at = notUntilSettled
			}
			require.EqualValues(t, tc.want, at)
		})
	}
}

func TestRecordRoundTrip(t *testing.T) {
	const ms = time.Millisecond
	b := newBatcher()
	var now time.Duration
	// estimateAfter sends a batch that is applied after elapsed, and returns the new estimate.
	estimateAfter := func(elapsed time.Duration, attempts int) time.Duration {
		f := build(t, b, now)
		f.Attempt = attempts
		now += elapsed
		b.Settle(f.Number)
		b.RecordRoundTrip(f, clock.Instant(now))
		return b.roundTrip
	}
	require.Equal(t, 20*ms, estimateAfter(20*ms, 1), "first")
	require.Equal(t, 10*ms, estimateAfter(10*ms, 1), "faster")
	require.Equal(t, 10*ms, estimateAfter(50*ms, 1), "slower")
	now += idleTime
	require.Equal(t, 50*ms, estimateAfter(50*ms, 1), "slower after a pause")
	b.ForgetRoundTrip()
	require.Zero(t, estimateAfter(900*ms, 2), "resent")
	require.Equal(t, 80*ms, estimateAfter(80*ms, 1), "new path")

	now += idleTime
	first := build(t, b, now)
	build(t, b, now)
	b.RecordRoundTrip(first, clock.Instant(now+time.Second))
	require.Equal(t, 80*ms, b.roundTrip, "start of a burst")
}

func TestSettle_ReturnsOvertakenBatches(t *testing.T) {
	b := newBatcher()
	for i := range 4 {
		build(t, b, time.Duration(i)*time.Second, acquire(statemachine.Seq(i+1)))
	}
	applied, overtaken := b.Settle(3)
	require.EqualValues(t, 3, applied.Number)
	require.Equal(t, []statemachine.BatchNumber{1, 2}, numbers(overtaken))
	require.Equal(t, []statemachine.BatchNumber{4}, numbers(b.Inflight()))

	t.Run("already settled", func(t *testing.T) {
		for _, n := range []statemachine.BatchNumber{1, 2, 3} {
			applied, overtaken := b.Settle(n)
			require.Nil(t, applied)
			require.Empty(t, overtaken)
		}
		require.Equal(t, []statemachine.BatchNumber{4}, numbers(b.Inflight()))
	})
	t.Run("none overtaken", func(t *testing.T) {
		applied, overtaken := b.Settle(4)
		require.EqualValues(t, 4, applied.Number)
		require.Empty(t, overtaken)
		require.Empty(t, b.Inflight())
	})
}

func TestSettleThrough(t *testing.T) {
	b := newBatcher()
	for range 4 {
		build(t, b, 0)
	}
	covered := b.SettleThrough(0)
	require.Empty(t, covered)
	covered = b.SettleThrough(2)
	require.Equal(t, []statemachine.BatchNumber{1, 2}, numbers(covered))
	covered = b.SettleThrough(2)
	require.Empty(t, covered)
	covered = b.SettleThrough(4)
	require.Equal(t, []statemachine.BatchNumber{3, 4}, numbers(covered))
}

func TestSettle_UnsentNumber(t *testing.T) {
	b := newBatcher()
	require.ErrorIs(t, b.CheckSent(1, 0), ErrNotSent)
	build(t, b, 0)
	require.ErrorContains(t, b.CheckSent(2, 0), "batch 2, last sent 1")
	require.ErrorIs(t, b.CheckSent(1, 1), ErrNotSent)
	require.Len(t, b.Inflight(), 1)
}

func TestFirstSend(t *testing.T) {
	b := newBatcher()
	known := func(n statemachine.BatchNumber) bool {
		send, ok := b.FirstSend(n)
		if ok {
			require.Equal(t, clock.Instant(time.Duration(n)*time.Second), send)
		}
		return ok
	}
	require.False(t, known(0))
	require.False(t, known(1))
	for i := 1; i <= 4; i++ {
		build(t, b, time.Duration(i)*time.Second).Attempt = 9 // retries must not affect FirstSend
	}
	require.True(t, known(1) && known(4))
	b.Settle(2)
	require.False(t, known(1), "overtaken")
	require.True(t, known(2) && known(3))
	b.SettleThrough(3)
	require.False(t, known(2))
	require.True(t, known(3) && known(4))
	require.False(t, known(5))
}

func TestBuild_ReleasesOnly(t *testing.T) {
	b := newBatcher()
	require.False(t, b.HasRelease())
	b.Add(acquire(1))
	require.False(t, b.HasRelease())
	for _, c := range []statemachine.Command{
		statemachine.Release{Seq: 7}, acquire(2), statemachine.Cancel{Seq: 8}, acquire(3), statemachine.CloseSession{},
	} {
		b.Add(c)
	}
	require.True(t, b.HasRelease())
	f, err := b.Build(0, 1, 0, 0, keep)
	require.NoError(t, err)
	require.Equal(t, []statemachine.Command{statemachine.Release{Seq: 7}, statemachine.Cancel{Seq: 8}, statemachine.CloseSession{}}, f.Commands)
	require.False(t, b.HasRelease())
	require.Equal(t, []statemachine.Command{acquire(1), acquire(2), acquire(3)}, build(t, b, 0).Commands)
}

func TestWithdraw(t *testing.T) {
	b := newBatcher()
	b.Add(acquire(1))
	b.Add(statemachine.Release{Seq: 2})
	b.Add(acquire(3))
	require.False(t, b.Withdraw(2), "not an acquire")
	require.False(t, b.Withdraw(9), "unknown seq")
	require.True(t, b.Withdraw(1))
	require.False(t, b.Withdraw(1))
	require.Equal(t, []statemachine.Command{statemachine.Release{Seq: 2}, acquire(3)}, build(t, b, 0).Commands)
	require.False(t, b.Withdraw(3), "already sent")
}

func TestBatcher_MatchesModel(t *testing.T) {
	seed := *replay
	if seed == 0 {
		seed = time.Now().UnixNano()
	}
	t.Logf("replay with: go test ./coordinator/internal/callerside/batcher -run %s -seed %d", t.Name(), seed)
	random := rand.New(rand.NewSource(seed))
	for range 200 {
		b := newBatcher()
		var model []statemachine.Command
		seq := statemachine.Seq(0)
		for range 100 {
			switch seq++; random.Intn(8) { // a seq is never used twice
			case 0, 1, 2:
				b.Add(acquire(seq))
				model = append(model, acquire(seq))
			case 3:
				b.Add(statemachine.Release{Seq: seq})
				model = append(model, statemachine.Release{Seq: seq})
			case 4, 5, 6:
				if len(model) == 0 {
					continue
				}
				i := random.Intn(len(model))
				if a, ok := model[i].(statemachine.Acquire); ok {
					require.True(t, b.Withdraw(a.Seq))
					model = slices.Delete(model, i, i+1)
				}
			case 7:
				releasesOnly := random.Intn(2) == 0
				acquireBytes := math.MaxInt
				if releasesOnly {
					acquireBytes = 0
				}
				f, err := b.Build(0, 1, 0, acquireBytes, keep)
				require.NoError(t, err)
				var want, rest []statemachine.Command
				for _, c := range model {
					if IsRelease(c) {
						want = append(want, c)
					} else {
						rest = append(rest, c)
					}
				}
				if !releasesOnly {
					want, rest = append(want, rest...), nil
				}
				require.Equal(t, want, f.Commands)
				model = rest
			}
			require.Equal(t, len(model), b.Pending())
			require.Equal(t, slices.ContainsFunc(model, IsRelease), b.HasRelease())
		}
	}
}

// Compaction must visit a linear number of elements in total.
func TestWithdraw_AmortizedCost(t *testing.T) {
	const burst = 200_000
	b := newBatcher()
	for seq := range statemachine.Seq(burst) {
		b.Add(acquire(seq + 1))
	}
	moved := 0
	for seq := statemachine.Seq(burst); seq > 0; seq-- { // worst case for a linear search
		before := len(b.acquires)
		require.True(t, b.Withdraw(seq))
		if len(b.acquires) != before {
			moved += before
		}
	}
	require.Less(t, moved, 3*burst)
	require.Zero(t, b.Pending())
	require.Empty(t, b.acquires)
}

func TestBuild_MaxCommands(t *testing.T) {
	b := newBatcher()
	for seq := range statemachine.Seq(2*MaxCommands + 1) {
		b.Add(statemachine.Release{Seq: seq + 1})
	}
	next := statemachine.Seq(1)
	for _, want := range []int{MaxCommands, MaxCommands, 1, 0} {
		f := build(t, b, 0)
		require.Len(t, f.Commands, want)
		for _, c := range f.Commands {
			require.Equal(t, statemachine.Release{Seq: next}, c)
			next++
		}
	}
	require.LessOrEqual(t, MaxCommands, statemachine.MaxCommands)
}

// largestAcquire returns an Acquire with every field at its size limit.
func largestAcquire(seq statemachine.Seq) statemachine.Acquire {
	keys := make([]string, statemachine.MaxClaims)
	for i := range keys {
		keys[i] = fmt.Sprintf("%03d", i) + strings.Repeat("k", statemachine.MaxKeyBytes-3)
	}
	a := acquire(seq, keys...)
	a.TTL, a.MaxHold, a.MaxWaiters = 1<<62, 1<<62, 1<<63
	a.RequestID = strings.Repeat("r", statemachine.MaxRequestIDBytes)
	a.Metadata = strings.Repeat("m", statemachine.MaxMetadataBytes)
	return a
}

func TestBuild_MaxBytes(t *testing.T) {
	one, err := statemachine.AppendBatch(nil, statemachine.Batch{Commands: []statemachine.Command{largestAcquire(1 << 63)}})
	require.NoError(t, err)
	b := newBatcher()
	const total = 20
	for seq := range statemachine.Seq(total) {
		b.Add(largestAcquire(1<<63 + seq))
	}
	taken := 0
	for b.Pending() > 0 {
		f := build(t, b, 0)
		require.NotEmpty(t, f.Commands)
		require.LessOrEqual(t, len(f.Data), MaxBytes+len(one))
		taken += len(f.Commands)
		b.Settle(f.Number)
	}
	require.Equal(t, total, taken)
	require.Less(t, MaxBytes+len(one), statemachine.MaxBatchBytes)
}

// protocol.CommandBytes is too low for large numbers. A full batch must fit in a frame
// nevertheless.
func TestBuild_EstimateKeepsBatchWithinFrame(t *testing.T) {
	const large = 1<<64 - 1
	empty, err := statemachine.AppendBatch(nil, statemachine.Batch{})
	require.NoError(t, err)
	last, err := statemachine.AppendBatch(nil, statemachine.Batch{Commands: []statemachine.Command{largestAcquire(large)}})
	require.NoError(t, err)
	allowedError := (wire.MaxRequestBytes - MaxBytes - len(last)) / MaxCommands
	small := acquire(large)
	small.MinHold, small.LockDelay = statemachine.MaxMinHold, statemachine.MaxLockDelay
	small.TTL, small.MaxHold, small.MaxWaiters = 1<<62, 1<<62, large
	for _, c := range []statemachine.Command{
		statemachine.Release{Seq: large}, statemachine.Cancel{Seq: large}, statemachine.CloseSession{}, small, largestAcquire(large),
	} {
		data, err := statemachine.AppendBatch(nil, statemachine.Batch{Commands: []statemachine.Command{c}})
		require.NoError(t, err)
		require.GreaterOrEqual(t, protocol.CommandBytes(c)+allowedError, len(data)-len(empty), "%T", c)
	}
}

func TestBuild_EncodingError(t *testing.T) {
	b := newBatcher()
	b.Add(acquire(1, make([]string, statemachine.MaxClaims+1)...))
	_, err := b.Build(0, 1, 0, math.MaxInt, keep)
	require.ErrorContains(t, err, "batch 1")
	require.Zero(t, b.Pending())
	require.Empty(t, b.Inflight())
	require.EqualValues(t, 1, build(t, b, 0, acquire(2)).Number)
}

// Backing arrays must not retain commands that were settled or withdrawn.
func TestBatcher_FreesMemory(t *testing.T) {
	large := func(seq statemachine.Seq) statemachine.Command {
		a := acquire(seq)
		a.Metadata = strings.Repeat("m", 1<<10)
		for i := range 100 {
			a.Claims = append(a.Claims, statemachine.Claim{Key: fmt.Sprintf("l%0500d", i), Mode: statemachine.Exclusive})
		}
		return a
	}
	// Well below the size of a leak in each case, but above runtime noise.
	const maxRetained = 1 << 18
	t.Run("settled", func(t *testing.T) {
		b := newBatcher()
		before := testutil.HeapBytes()
		for seq := range statemachine.Seq(BaseInflight) {
			build(t, b, 0, large(2*seq+1), large(2*seq+2))
		}
		b.SettleThrough(BaseInflight - 1)
		b.Settle(BaseInflight)
		require.Less(t, testutil.HeapBytes()-before, int64(maxRetained))
		runtime.KeepAlive(b)
	})
	t.Run("withdrawn", func(t *testing.T) {
		b := newBatcher()
		b.Add(acquire(1))
		before := testutil.HeapBytes()
		for seq := range statemachine.Seq(100) {
			b.Add(large(seq + 2))
		}
		for seq := range statemachine.Seq(100) {
			require.True(t, b.Withdraw(seq+2))
		}
		require.Less(t, testutil.HeapBytes()-before, int64(maxRetained))
		runtime.KeepAlive(b)
	})
	t.Run("burst", func(t *testing.T) {
		b := newBatcher()
		before := testutil.HeapBytes()
		for seq := range statemachine.Seq(100_000) {
			b.Add(statemachine.Release{Seq: seq})
		}
		for b.Pending() > 0 {
			b.Settle(build(t, b, 0).Number)
		}
		require.Less(t, testutil.HeapBytes()-before, int64(maxRetained))
		runtime.KeepAlive(b)
	})
	t.Run("dropped", func(t *testing.T) {
		b := newBatcher()
		b.Add(acquire(1))
		b.DropPending()
		require.Zero(t, b.Pending())
		require.Empty(t, build(t, b, 0).Commands)
	})
}

// keep is the argument of Build that discards nothing.
func keep(statemachine.Seq) bool { return false }
