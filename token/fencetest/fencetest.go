// Package fencetest is a conformance suite for fencing guards. Adapt a guard to
// the [Guard] interface and call [Run]:
//
//	func TestGuard(t *testing.T) {
//		fencetest.Run(t, fencetest.Options{}, func(t *testing.T) fencetest.Guard {
//			return openAdapter(t)
//		})
//	}
//
// The suite compares the guard with a sequential model of the rules in package token. It covers
// token comparison, input validation, idempotency keys, fingerprints, shared reads, failed writes
// and restarts, using scripted and random calls. Concurrent histories are checked for
// linearizability with Porcupine.
//
// Hooks in [Options] add tests of pruning and of overlapping transactions.
//
// A failure prints the recent calls and the seed. The seed reproduces the calls,
// but not the scheduling of concurrent ones.
//
// The suite does not inject crashes or disk and network faults, and it can miss a
// very short gap between check and write. Run it with the race detector, and test
// faults with hooks specific to the guard.
package fencetest

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Guard adapts the guard under test. It protects one list of strings per
// resource, initially empty. All methods must be safe for concurrent use.
//
// Retries of an operation use different entries, so that the list shows which
// attempt was applied. A guard that compares the content of retries must exclude
// the entry from that comparison.
type Guard interface {
	// Append appends entry in a guarded write. The receipt's Value is the new length
	// of the list in decimal. If entry starts with "fail", the write function must
	// append it and then return an error.
	Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error)
	// Accept raises the fence without writing.
	Accept(ctx context.Context, w token.Write) error
	// ReadEntries reads the list under a shared lease with token t. If the guard
	// accepts the read, ReadEntries calls checked at the start of the read function,
	// or before returning if the guard takes no such function. The suite makes one
	// ReadEntries call at a time.
	ReadEntries(ctx context.Context, resource string, t token.Token, checked func()) ([]string, error)
	// Highest returns the fence, or zero if there is none. It may return
	// token.ErrInvalid for an invalid resource name.
	Highest(ctx context.Context, resource string) (token.Token, error)
	// Entries reads the list, bypassing the guard. The name is always valid.
	Entries(ctx context.Context, resource string) ([]string, error)
}

// Values for [Options.Steps].
const (
	// DefaultSteps suits guards that take at most a millisecond per write.
	DefaultSteps = 2000
	// MinSteps is the lowest allowed value. The random tests fail unless they
	// produce every kind of outcome, and a shorter run could miss one by chance.
	MinSteps = 500
	// StepsForAll covers every interleaving and choice of idempotency keys for three
	// writers with two writes each.
	StepsForAll = 197_100
)

// MaxIdempotencyKeys is the most idempotency keys the suite uses per resource.
// The guard under test must retain at least that many.
const MaxIdempotencyKeys = 64

// Options describes the guard's capabilities and the size of the run.
type Options struct {
	// NoIdempotencyKeys skips the deduplication tests. Those require a guard either to compare
	// fingerprints, or to refuse a write that has one with [token.ErrInvalid].
	NoIdempotencyKeys bool
	// KeepsFenceOfFailedWrite indicates that the guard cannot roll back: a failed
	// write raises the fence and may leave its entry in the list.
	KeepsFenceOfFailedWrite bool
	// Reopen simulates a restart by closing g and opening the same data. It is never
	// called concurrently with a method of g. If nil, the restart tests are skipped.
	Reopen func(t *testing.T, g Guard) Guard
	// Prune prunes as many fences as g allows, however recently they were used, and keeps the
	// receipts. A pruned resource then has a floor as its fence, which it may share with others.
	// The suite uses tokens that [token.At] dates to the start of 2026, and [token.Max], which must
	// not become a floor. Prune is called on the test's goroutine, sometimes while writes run. If
	// nil, the pruning tests are skipped.
	Prune func(t *testing.T, g Guard)
	// Transact calls fn in a transaction of the given form that is fenced by w, and commits unless
	// fn fails. It must retry conflicts until ctx is done, and may call fn again to do so. It
	// treats stale tokens and idempotency keys as Guard.Append does, but the receipt's Value is
	// ignored. It must be safe for concurrent use. If nil, the transaction tests are skipped.
	//
	// A transaction that takes a minute fails the test as deadlocked or starved.
	Transact func(ctx context.Context, g Guard, form Form, w token.Write, fn func(Tx) error) (token.Receipt, error)
	// SingleWriter indicates that the store runs one transaction at a time, in no particular order,
	// as SQLite does. It skips the tests of overlap and starvation.
	SingleWriter bool

	// Steps is the number of calls per random test; the concurrent test makes about
	// half as many. It must be at least MinSteps. Zero means DefaultSteps.
	Steps int
	// Seed seeds the random tests. Zero picks a new seed for each run.
	Seed uint64
}

type testCase struct {
	name       string
	run        func(*fixture)
	applicable bool
}

func testCases(opts Options) []testCase {
	keys := !opts.NoIdempotencyKeys
	rollback := !opts.KeepsFenceOfFailedWrite
	durable := opts.Reopen != nil
	prunes := opts.Prune != nil
	transactions := opts.Transact != nil
	overlap := transactions && !opts.SingleWriter
	return []testCase{
		{"InitialState", testInitialState, true},
		{"LowerToken", testLowerToken, true},
		{"EqualToken", testEqualToken, true},
		{"LargeTokens", testLargeTokens, true},
		{"IndependentResources", testIndependentResources, true},
		{"Accept", testAccept, true},
		{"AcceptProtectsReads", testAcceptProtectsReads, true},
		{"SharedRead", testSharedRead, true},
		{"SharedReadIsAtomic", testSharedReadIsAtomic, true},
		{"RejectedWrite", testRejectedWrite, true},
		{"InvalidInput", testInvalidInput, true},
		{"AcceptRejectsKey", testAcceptRejectsKey, keys},
		{"LongNames", testLongNames, true},
		{"CanceledContext", testCanceledContext, true},
		{"ResourceNames", testResourceNames, true},
		{"KeyNames", testKeyNames, keys},
		{"NameSeparators", testNameSeparators, keys},
		{"TokenAndKey", testTokenAndKey, keys},
		{"Replay", testReplay, keys},
		{"Fingerprint", testFingerprint, keys},
		{"KeyRetention", testKeyRetention, keys},
		{"ReplayRaisesFence", testReplayRaisesFence, keys},
		{"KeysArePerResource", testKeysArePerResource, keys},
		{"EmptyKey", testEmptyKey, true},
		{"ReceiptIsCopied", testReceiptIsCopied, keys},
		{"Rollback", testRollback, rollback},
		{"RollbackDiscardsKey", testRollbackDiscardsKey, rollback && keys},
		{"FailedWriteKeepsFence", testFailedWriteKeepsFence, !rollback},
		{"FailedWriteIsNotReplayed", testFailedWriteIsNotReplayed, !rollback && keys},
		{"ReopenKeepsFences", testReopenKeepsFences, durable},
		{"ReopenKeepsKeys", testReopenKeepsKeys, durable && keys},
		{"RandomCalls", testRandomCalls, true},
		{"Interleavings", testInterleavings, true},
		{"ConcurrentTokens", testConcurrentTokens, true},
		{"ConcurrentAccepts", testConcurrentAccepts, true},
		{"ConcurrentSameToken", testConcurrentSameToken, true},
		{"ConcurrentSameKey", testConcurrentSameKey, keys},
		{"ConcurrentCalls", testConcurrentCalls, true},
		{"PruneKeepsFloor", testPruneKeepsFloor, prunes},
		{"ReopenKeepsFloor", testReopenKeepsFloor, prunes && durable},
		{"ReplayKeepsFloor", testReplayKeepsFloor, prunes && keys},
		{"PruneSharedFloor", testPruneSharedFloor, prunes},
		{"PruneKeepsHighFences", testPruneKeepsHighFences, prunes},
		{"ConcurrentPrune", testConcurrentPrune, prunes},
		{"TransactionsOverlap", testTransactionsOverlap, overlap},
		{"NestedTransactions", testNestedTransactions, overlap},
		{"Takeover", testTakeover, transactions},
		{"TakeoverAfterPrune", testTakeoverAfterPrune, transactions && prunes},
		{"SuccessorIsNotStarved", testSuccessorIsNotStarved, overlap},
		{"TransactionsWithSameKey", testTransactionsWithSameKey, transactions && keys},
	}
}

// Run runs the suite as subtests of t. Each subtest calls open, which must return
// an empty guard and register any cleanup with t.Cleanup.
func Run(t *testing.T, opts Options, open func(t *testing.T) Guard) {
	t.Helper()
	opts.Steps = cmp.Or(opts.Steps, DefaultSteps)
	opts.Seed = cmp.Or(opts.Seed, uint64(time.Now().UnixNano()))
	if opts.Steps < MinSteps {
		t.Fatalf("fencetest: Options.Steps is %d, want at least %d", opts.Steps, MinSteps)
	}
	for _, tc := range testCases(opts) {
		t.Run(tc.name, func(t *testing.T) {
			if !tc.applicable {
				t.Skip("not applicable with these Options")
			}
			f := newFixture(t, opts, open(t))
			tc.run(f)
			f.checkAll()
		})
	}
}
