package callstream

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// limitLink limits the direction in which r or its answer is large.
func (p *pair) limitLink(r Request, bytesPerSecond int) {
	if r.Argument != nil {
		p.network.Limit(callerAddress, ownerAddress, bytesPerSecond)
	} else {
		p.network.Limit(ownerAddress, callerAddress, bytesPerSecond)
	}
}

func TestCall_SmallerOvertakesLarge(t *testing.T) {
	const (
		calls          = 10
		bytesPerSecond = 100_000_000 / 8
	)
	for name, request := range map[string]Request{"requests": {Method: "sink", Argument: large}, "answers": {Method: "large"}} {
		t.Run(name, func(t *testing.T) {
			runPair(t, func(p *pair) {
				p.requireServed()
				p.limitLink(request, bytesPerSecond)
				for _, size := range []int{0, 5_000, 50_000, 200_000} {
					wait := p.start(p.Context(), calls, request)
					began := time.Now()
					require.Equal(p, StatusOK, p.call(p.Context(), Request{Argument: large[:size]}).Status)
					require.Less(p, time.Since(began), 200*time.Millisecond, "a call of %d bytes", size)
					require.Equal(p, map[Status]int{StatusOK: calls}, wait())
				}
			})
		})
	}
}

// The medium messages need a sixth of the link, and the large ones would take all of it.
func TestCall_SizesShareLinkByBytes(t *testing.T) {
	const (
		largeWorkers   = 3
		calls          = 200
		bytesPerSecond = 100_000_000 / 8
	)
	runPair(t, func(p *pair) {
		p.requireServed()
		p.network.Limit(ownerAddress, callerAddress, bytesPerSecond)
		var stopped atomic.Bool
		var largeCalls, mediumCalls atomic.Int64
		var workers, callers sync.WaitGroup
		call := func(method string, succeeded *atomic.Int64) {
			ctx, cancel := context.WithTimeout(p.Context(), time.Second)
			defer cancel()
			if p.call(ctx, Request{Method: method}).Status == StatusOK {
				succeeded.Add(1)
			}
		}
		for range largeWorkers {
			workers.Go(func() {
				for !stopped.Load() {
					call("large", &largeCalls)
				}
			})
		}
		for range calls {
			callers.Go(func() { call("medium", &mediumCalls) })
			time.Sleep(time.Second / 100)
		}
		callers.Wait()
		stopped.Store(true)
		workers.Wait()
		require.EqualValues(p, calls, mediumCalls.Load())
		require.GreaterOrEqual(p, largeCalls.Load(), int64(18), "the large messages have not got the rest of the link")
	})
}

// If the medium messages had saved up their share, the large one would wait for all of them.
func TestQueue_IdleClassSavesNoShare(t *testing.T) {
	var q queue
	add := func(result []byte, n int) {
		for range n {
			q.add(&reply{Answer: Answer{Result: result}})
		}
	}
	add(large, 10)
	for q.len() > 0 {
		q.take(nil)
	}

	add(medium, 500)
	add(large, 1)
	bytesBefore := 0
	for batch := q.take(nil); batch[0].size() != largeBytes; batch = q.take(nil) {
		bytesBefore += len(batch) * len(medium)
	}
	require.LessOrEqual(t, bytesBefore, largeBytes+2*batchBytes)
}

// The link carries 50 messages a second, and gets 60.
func TestCall_FullLinkCarriesUsefulMessages(t *testing.T) {
	const (
		calls   = 900
		timeout = time.Second
	)
	for name, request := range map[string]Request{"requests": {Method: "sink", Argument: medium}, "answers": {Method: "medium"}} {
		t.Run(name, func(t *testing.T) {
			runPair(t, func(p *pair) {
				p.requireServed()
				p.limitLink(request, 50*len(medium))
				// The first calls build up the backlog, and do not count.
				var running sync.WaitGroup
				var succeeded atomic.Int64
				for i := range 2 * calls {
					running.Go(func() {
						ctx, cancel := context.WithTimeout(p.Context(), timeout)
						defer cancel()
						if p.call(ctx, request).Status == StatusOK && i >= calls {
							succeeded.Add(1)
						}
					})
					time.Sleep(time.Second / 60)
				}
				running.Wait()
				p.Logf("%d of %d calls succeeded", succeeded.Load(), calls)
				require.GreaterOrEqual(p, succeeded.Load(), int64(650))
			})
		})
	}
}

// The workers wait for 4.4 of their 5 seconds, so every call is in time if the order is kept.
func TestCall_BusyLinkKeepsOrder(t *testing.T) {
	const (
		workers = 220
		timeout = 5 * time.Second
	)
	runPair(t, func(p *pair) {
		request := Request{Method: "medium"}
		p.requireServed()
		p.limitLink(request, 50*len(medium))
		var failures atomic.Int64
		call := func() {
			ctx, cancel := context.WithTimeout(p.Context(), timeout)
			defer cancel()
			if p.call(ctx, request).Status != StatusOK {
				failures.Add(1)
			}
		}
		var stopped atomic.Bool
		var running sync.WaitGroup
		defer running.Wait()
		defer stopped.Store(true)
		for range workers {
			running.Go(func() {
				for !stopped.Load() {
					call()
				}
			})
		}
		time.Sleep(2 * timeout)
		require.Zero(p, failures.Load())

		for range 60 {
			running.Go(call)
		}
		time.Sleep(4 * timeout)
		require.Positive(p, failures.Swap(0), "the burst has not overloaded the link")
		time.Sleep(2 * timeout)
		require.Zero(p, failures.Load(), "the link has not recovered")
	})
}

// occupySlots imitates a process whose processors are busy with a flood, until free is called.
func (p *pair) occupySlots() (free func()) {
	slots := cap(p.owner.slots)
	p.start(p.Context(), slots, Request{Key: "30m"})
	for range slots {
		<-p.owner.slots
	}
	p.runs.Store(0)
	return func() {
		for range slots {
			p.owner.slots <- slot{}
		}
	}
}

func TestStart_RefusesCallAfterHalfOfItsTime(t *testing.T) {
	const timeout = 10 * time.Second
	runPair(t, func(p *pair) {
		free := p.occupySlots()
		patient := p.start(p.Context(), 1, Request{})
		for _, from := range []*Hub{p.caller, p.owner} {
			ctx, cancel := context.WithTimeout(p.Context(), timeout)
			defer cancel()
			began := time.Now()
			answer, err := from.Call(ctx, target, Request{})
			require.NoError(p, err)
			require.Equal(p, StatusOverloaded, answer.Status)
			require.Equal(p, timeout/2, time.Since(began))
		}
		require.EqualValues(p, 2, p.overloads.Load())

		free()
		require.Equal(p, map[Status]int{StatusOK: 1}, patient())
		synctest.Wait()
		require.EqualValues(p, 1, p.runs.Load(), "a refused call has run")
	})
}

// The costs are those that were measured for calls of a Service.
func TestServe_CountsWhatCallsCost(t *testing.T) {
	const limitBytes = 300 << 20
	for _, test := range []struct {
		argument  []byte
		costBytes int
	}{
		{costBytes: 11 << 10},
		{argument: large, costBytes: 2 * largeBytes},
	} {
		var accepted budget
		r := &Request{Argument: test.argument}
		calls := 0
		for accepted.take(acceptedCost(r), limitFor(r)) {
			calls++
		}
		require.LessOrEqual(t, calls*test.costBytes, limitBytes, "%d calls of %d bytes fit", calls, r.size())
	}
}

// A limit on the running handlers, or a smaller budget, would refuse some of these calls.
func TestServe_AcceptsHealthyLoads(t *testing.T) {
	testutil.Integration(t)
	for name, test := range map[string]struct {
		calls   int
		request Request
	}{
		"small calls":     {20_000, Request{Key: "1s"}},
		"large arguments": {100, Request{Key: "1s", Argument: large}},
		"large results":   {100, Request{Key: "1s", Method: "large"}},
	} {
		t.Run(name, func(t *testing.T) {
			runPair(t, func(p *pair) {
				ctx, cancel := context.WithTimeout(p.Context(), 2*time.Second)
				defer cancel()
				require.Equal(p, map[Status]int{StatusOK: test.calls}, p.start(ctx, test.calls, test.request)())
			})
		})
	}
}

// fillBudget leaves the owner room for the given number of large messages, until free is called.
func (p *pair) fillBudget(room int) (free func()) {
	filler := int64(largeBudgetBytes - room*acceptedCost(&Request{Key: "1s", Argument: large}))
	p.owner.accepted.used.Add(filler)
	return func() { p.owner.accepted.used.Add(-filler) }
}

func TestServe_MemoryOfRequestsIsBounded(t *testing.T) {
	runPair(t, func(p *pair) {
		defer p.fillBudget(2)()
		wait := p.start(p.Context(), 5, Request{Key: "1s", Argument: large})
		local, err := p.owner.Call(p.Context(), target, Request{Argument: large})
		require.NoError(p, err)
		require.Equal(p, StatusOverloaded, local.Status)
		p.requireServed()
		require.Equal(p, map[Status]int{StatusOK: 2, StatusOverloaded: 3}, wait())
		require.EqualValues(p, 3, p.runs.Load())
		require.EqualValues(p, 4, p.overloads.Load())
	})
}

// The calls nearly fill the budget, and all of them end before the writer runs.
func TestReply_HasReserve(t *testing.T) {
	const (
		calls       = 20_000
		resultBytes = 16_000
	)
	var h Hub
	var slow conn
	cost := acceptedCost(&Request{})
	answer := func(to *conn, result []byte) Status {
		require.True(t, h.accepted.take(cost, BudgetBytes), "a request was refused")
		a := &reply{hub: &h, reserved: cost, Answer: Answer{Status: StatusOK, Result: result}}
		a.fit(to)
		slow.queue.add(a)
		return a.Status
	}
	for range calls {
		require.Equal(t, StatusOK, answer(&slow, large[:resultBytes]))
	}

	for answer(&slow, large) == StatusOK {
		continue
	}
	filler := BudgetBytes - int64(cost) - h.accepted.used.Load()
	h.accepted.used.Add(filler)
	require.Equal(t, StatusOK, answer(nil, large), "the slow caller has left no reserve for others")

	slow.queue.discardAll()
	require.Equal(t, filler, h.accepted.used.Load(), "the budget has leaked")
	require.Zero(t, h.reserve.used.Load(), "the reserve has leaked")
}

func TestServe_MemoryOfAnswersIsBounded(t *testing.T) {
	runPair(t, func(p *pair) {
		p.requireServed()
		defer p.fillBudget(0)()
		p.owner.reserve.used.Add(reserveBytes)
		defer p.owner.reserve.used.Add(-reserveBytes)
		p.network.BlackHole(ownerAddress, callerAddress)
		p.start(p.Context(), 1, Request{Method: "large"}) // its answer blocks the writer
		var waits []func() map[Status]int
		for range maxBacklog + 1 {
			waits = append(waits, p.start(p.Context(), 1, Request{Method: "large"}))
		}
		other, err := p.owner.Call(p.Context(), target, Request{Method: "large"})
		require.NoError(p, err)
		require.Equal(p, StatusOK, other.Status, "another caller has lost its answer")

		p.network.HealAll()
		for _, wait := range waits[:maxBacklog] {
			require.Equal(p, map[Status]int{StatusOK: 1}, wait())
		}
		require.Equal(p, map[Status]int{StatusUnknown: 1}, waits[maxBacklog]())
	})
}
