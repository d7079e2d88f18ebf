package fencetest

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

var SeedFlag = flag.Uint64("fencetest.seed", 0, "random seed; 0 picks a new one")

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	goleak.VerifyTestMain(m)
}

var errWrite = errors.New("injected failure")

type bug string

const (
	compares32Bits    bug = "compares 32 bits"
	ignoresContext    bug = "ignores the context"
	joinsNames        bug = "joins resource and key"
	checksTokenFirst  bug = "checks the token before the key"
	dropsFingerprint  bug = "ignores fingerprints"
	replayKeepsFence  bug = "replay does not raise the fence"
	noRollback        bug = "failed write is not rolled back"
	losesFences       bug = "loses fences on restart"
	racyCheck         bug = "unlocks between check and write"
	racyLookup        bug = "unlocks between key lookup and check"
	forgetsFloor      bug = "pruning forgets its floor"
	lowersFloor       bug = "floor is the lowest pruned fence"
	raiseIgnoresFloor bug = "new fence can be below the floor"
	prunesHighFences  bug = "prunes a token that was never issued"
	shareLocksFirst   bug = "transaction begins with a share lock"
	checksOnlyAtBegin bug = "transaction commits without a check"
	neverOverlaps     bug = "concurrent transactions take turns"
)

// fakeGuard is an in-memory guard with an optional bug.
type fakeGuard struct {
	bug        bug
	rendezvous chan struct{}

	mu       sync.Mutex
	fences   map[string]token.Token
	lists    map[string][]string
	receipts map[[2]string]token.Receipt

	floor            token.Token
	openTransactions int
}

func newFakeGuard(b bug) *fakeGuard {
	return &fakeGuard{
		bug:        b,
		rendezvous: make(chan struct{}),
		fences:     make(map[string]token.Token),
		lists:      make(map[string][]string),
		receipts:   make(map[[2]string]token.Receipt),
	}
}

func reopenFake(_ *testing.T, g Guard) Guard {
	if f := g.(*fakeGuard); f.bug == losesFences {
		clear(f.fences)
		f.floor = 0
	}
	return g
}

func pruneFake(_ *testing.T, guard Guard) {
	g := guard.(*fakeGuard)
	g.mu.Lock()
	defer g.mu.Unlock()
	for resource, fence := range g.fences {
		if fence == token.Max && g.bug != prunesHighFences {
			continue
		}
		delete(g.fences, resource)
		switch g.bug {
		case forgetsFloor:
		case lowersFloor:
			g.floor = min(cmp.Or(g.floor, fence), fence)
		default:
			g.floor = max(g.floor, fence)
		}
	}
}

func (g *fakeGuard) fence(resource string) token.Token { return cmp.Or(g.fences[resource], g.floor) }

func (g *fakeGuard) Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return g.do(ctx, appendEntry, w, entry)
}

func (g *fakeGuard) Accept(ctx context.Context, w token.Write) error {
	if w.IdempotencyKey != "" {
		return token.ErrInvalid
	}
	_, err := g.do(ctx, accept, w, "")
	return err
}

func (g *fakeGuard) ReadEntries(ctx context.Context, resource string, t token.Token, checked func()) ([]string, error) {
	w := on(resource, t, "")
	if err := errors.Join(ctx.Err(), w.Validate()); err != nil {
		return nil, err
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if err := g.check(w); err != nil {
		return nil, err
	}
	checked()
	return slices.Clone(g.lists[resource]), nil
}

func (g *fakeGuard) Highest(_ context.Context, resource string) (token.Token, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.fence(resource), nil
}

func (g *fakeGuard) Entries(_ context.Context, resource string) ([]string, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return slices.Clone(g.lists[resource]), nil
}

func (g *fakeGuard) do(ctx context.Context, m method, w token.Write, entry string) (token.Receipt, error) {
	if err := ctx.Err(); err != nil && g.bug != ignoresContext {
		return token.Receipt{}, err
	}
	if err := w.Validate(); err != nil {
		return token.Receipt{}, err
	}
	if !w.Fingerprint.IsZero() && g.bug != dropsFingerprint {
		return token.Receipt{}, token.ErrInvalid
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	raise := func() {
		fence := g.fence(w.Resource)
		if g.bug == raiseIgnoresFloor {
			fence = g.fences[w.Resource]
		}
		g.fences[w.Resource] = max(fence, w.Token)
	}

	key := [2]string{w.Resource, string(w.IdempotencyKey)}
	if g.bug == joinsNames {
		key = [2]string{key[0] + "/" + key[1]}
	}
	if err := g.check(w); err != nil && g.bug == checksTokenFirst {
		return token.Receipt{}, err
	}
	if r, ok := g.receipts[key]; ok {
		if g.bug != replayKeepsFence {
			raise()
		}
		return token.Receipt{Token: r.Token, Value: bytes.Clone(r.Value), Replayed: true}, nil
	}
	g.yieldIf(racyLookup)
	if err := g.check(w); err != nil {
		return token.Receipt{}, err
	}
	g.yieldIf(racyCheck)

	fails := strings.HasPrefix(entry, "fail")
	if fails && g.bug != noRollback {
		return token.Receipt{}, errWrite
	}
	raise()
	if m == accept {
		return token.Receipt{}, nil
	}
	g.lists[w.Resource] = append(g.lists[w.Resource], entry)
	if fails {
		return token.Receipt{}, errWrite
	}
	value := strconv.Itoa(len(g.lists[w.Resource]))
	if w.IdempotencyKey != "" {
		g.receipts[key] = token.Receipt{Token: w.Token, Value: []byte(value)}
	}
	return token.Receipt{Token: w.Token, Value: []byte(value)}, nil
}

func (g *fakeGuard) check(w token.Write) error {
	fence := g.fence(w.Resource)
	if g.bug == compares32Bits && uint32(w.Token) > uint32(fence) {
		return nil
	}
	return w.CheckFence(fence)
}

// yieldIf exposes the race b, if the guard has it, by releasing the mutex until
// another call reaches the same point.
func (g *fakeGuard) yieldIf(b bug) {
	if g.bug != b {
		return
	}
	g.mu.Unlock()
	defer g.mu.Lock()
	select {
	case g.rendezvous <- struct{}{}:
	case <-g.rendezvous:
	case <-time.After(time.Millisecond):
	}
}

func TestRun_PassesCorrectGuards(t *testing.T) {
	opts := Options{Seed: *SeedFlag, Steps: testutil.ByTier(DefaultSteps, DefaultSteps, StepsForAll), Reopen: reopenFake}
	t.Run("with rollback", func(t *testing.T) {
		opts := opts
		opts.Prune = pruneFake
		opts.Transact = transactFake
		Run(t, opts, func(*testing.T) Guard { return newFakeGuard("") })
	})
	opts.KeepsFenceOfFailedWrite = true
	t.Run("without rollback", func(t *testing.T) {
		Run(t, opts, func(*testing.T) Guard { return newFakeGuard(noRollback) })
	})
}

func TestRun_DetectsBrokenGuards(t *testing.T) {
	opts := Options{Seed: max(1, *SeedFlag), Steps: DefaultSteps, Reopen: reopenFake, Prune: pruneFake, Transact: transactFake}
	cases := make(map[string]testCase)
	for _, tc := range testCases(opts) {
		cases[tc.name] = tc
	}
	for b, detectedBy := range map[bug][]string{
		compares32Bits:    {"LargeTokens"},
		ignoresContext:    {"CanceledContext", "RandomCalls"},
		joinsNames:        {"NameSeparators"},
		checksTokenFirst:  {"Replay", "Interleavings"},
		dropsFingerprint:  {"Fingerprint"},
		replayKeepsFence:  {"ReplayRaisesFence", "ConcurrentCalls"},
		noRollback:        {"Rollback", "ConcurrentCalls"},
		losesFences:       {"ReopenKeepsFences", "ReopenKeepsFloor", "RandomCalls"},
		racyCheck:         {"ConcurrentTokens"},
		racyLookup:        {"ConcurrentSameKey"},
		forgetsFloor:      {"PruneKeepsFloor", "PruneSharedFloor", "ConcurrentPrune"},
		lowersFloor:       {"PruneKeepsFloor", "PruneSharedFloor"},
		raiseIgnoresFloor: {"ReplayKeepsFloor"},
		prunesHighFences:  {"PruneKeepsHighFences"},
		shareLocksFirst:   {"Takeover", "SuccessorIsNotStarved"},
		checksOnlyAtBegin: {"Takeover", "TakeoverAfterPrune", "TransactionsWithSameKey"},
		neverOverlaps:     {"TransactionsOverlap", "NestedTransactions"},
	} {
		for _, name := range detectedBy {
			t.Run(string(b)+"/"+name, func(t *testing.T) {
				require.True(t, cases[name].applicable)
				var failure string
				synctest.Test(t, func(t *testing.T) {
					f := newFixture(t, opts, newFakeGuard(b))
					f.fatalf = func(format string, args ...any) {
						failure = fmt.Sprintf(format, args...)
						runtime.Goexit()
					}
					var wg sync.WaitGroup
					wg.Go(func() { cases[name].run(f) })
					wg.Wait()
				})
				require.Contains(t, failure, fmt.Sprintf("Options.Seed = %d", opts.Seed))
			})
		}
	}
}

func TestModel_Linearizable(t *testing.T) {
	write := call{method: appendEntry, write: on("list", 5, ""), entry: "x", start: 3, end: 5}
	write.receipt = token.Receipt{Token: 5, Value: []byte("1")}
	check := func(acceptEnd int64, fence token.Token, entries ...string) bool {
		calls := []call{{method: accept, write: on("list", 6, ""), start: 1, end: acceptEnd}, write}
		return newModel(Options{}).linearizable(calls, state{highest: fence, entries: entries})
	}
	require.True(t, check(4, 6, "x"), "the write overlaps Accept")
	require.False(t, check(2, 6, "x"), "the write follows Accept")
	require.False(t, check(4, 5, "x"), "wrong fence")
	require.False(t, check(4, 6), "lost entry")
	require.False(t, check(4, 6, "x", "y"), "extra entry")
}

func TestInterleavings_Count(t *testing.T) {
	require.Len(t, interleavings(), 90)        // 6!/(2!2!2!)
	require.Len(t, allScripts(Options{}), 365) // (3^6+1)/2
	require.Equal(t, 90*365*writesPerSchedule, StepsForAll)
}
