package workload

import (
	"context"
	"fmt"
	"time"

	sm "github.com/palisade-go/palisade/statemachine"
)

// queue measures Palisade's state machine alone, because a commit would hide any cost that
// depends on the length of the queue.
func queue(waiters int) Workload {
	return Workload{
		Name:        fmt.Sprintf("queue-%d", waiters),
		Description: fmt.Sprintf("state machine time per command, with %d waiters on one key", waiters),
		Systems:     membersOnly,
		Measure:     func(ctx context.Context, t Trial) (Values, error) { return measureQueue(ctx, waiters, t.Duration) },
	}
}

func measureQueue(ctx context.Context, waiters int, d time.Duration) (Values, error) {
	m := sm.New(sm.Bootstrap{Group: 1})
	m.Apply(1, sm.Batch{Commands: []sm.Command{sm.OpenSession{Process: sm.Process{Node: 1}, MaxSessions: 1}}})
	apply := func(c sm.Command) time.Duration {
		index := m.Meta().Applied + 1
		batch := sm.Batch{Session: 1, Number: sm.BatchNumber(index), Commands: []sm.Command{c}}
		start := time.Now()
		m.Apply(index, batch)
		return time.Since(start)
	}
	// Requests with odd seqs alternate between readers and writers, so each release grants
	// one. Those with even seqs are canceled halfway through the queue.
	var last sm.Seq
	add := func() time.Duration {
		last++
		mode := sm.Exclusive + sm.Mode(last/2%2)
		return apply(sm.Acquire{Seq: last, Claims: []sm.Claim{{Key: "key", Mode: mode}}, Wait: true, TTL: time.Minute})
	}
	holder, canceled := sm.Seq(1), sm.Seq(0)
	drop := func() time.Duration {
		canceled += 2
		return apply(sm.Cancel{Seq: canceled})
	}
	for m.Stats().Waiters < waiters {
		add()
		if last%3 == 0 {
			drop()
		}
	}
	var enqueue, cancel, grant, rounds time.Duration
	for start := time.Now(); rounds == 0 || time.Since(start) < d && ctx.Err() == nil; rounds++ {
		enqueue += add() + add()
		cancel += drop()
		grant += apply(sm.Release{Seq: holder})
		holder += 2
	}
	if s := m.Stats(); s.Leases != 1 || s.Waiters != waiters {
		return nil, fmt.Errorf("queue has %d leases and %d waiters, want 1 and %d", s.Leases, s.Waiters, waiters)
	}
	return Values{
		EnqueueTime.Name: float64(enqueue / rounds / 2), CancelTime.Name: float64(cancel / rounds), GrantTime.Name: float64(grant / rounds),
	}, ctx.Err()
}
