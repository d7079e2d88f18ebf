package fencetest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Form says whether the transactions of one lease may overlap. See [Options.Transact].
type Form string

const (
	// Exclusive transactions on a resource run one at a time.
	Exclusive Form = "exclusive"
	// Concurrent transactions may overlap with any transaction that has the same token.
	Concurrent Form = "concurrent"
)

var forms = []Form{Exclusive, Concurrent}

// Tx is an open transaction on the lists of a [Guard]. The names of the lists that it uses are
// unrelated to the resource that fences it.
type Tx interface {
	// Create adds the first entry to an empty list. It must not read, so that transactions that
	// create different lists do not conflict at any isolation level.
	Create(ctx context.Context, list, entry string) error
	// Entries reads a list.
	Entries(ctx context.Context, list string) ([]string, error)
}

const (
	// blockedAfter is how long a transaction waits for another one that the guard may be blocking.
	// If the other one is merely slow, the test may miss a bug, but does not fail.
	blockedAfter = 50 * time.Millisecond
	// transactionTimeout ends a transaction that is deadlocked or starved.
	transactionTimeout = time.Minute
)

// An event happens at most once, even if the function that signals it is retried.
type event struct {
	done   chan struct{}
	signal func()
}

func newEvent() event {
	done := make(chan struct{})
	return event{done: done, signal: sync.OnceFunc(func() { close(done) })}
}

// waitUnlessBlocked waits for e, but for no longer than blockedAfter.
func (e event) waitUnlessBlocked() {
	select {
	case <-e.done:
	case <-time.After(blockedAfter):
	}
}

// A transaction is a call of Options.Transact that creates a list of its own.
type transaction struct {
	form  Form
	write token.Write
	list  string

	opened event // the list has been created, or the call has returned
	ended  event // the call has returned, and the results are set

	receipt token.Receipt
	err     error
}

func (x *transaction) String() string {
	return fmt.Sprintf("%s transaction on %q with token %s", x.form, x.write.Resource, x.write.Token)
}

// begin starts a transaction in a new goroutine. The transaction creates its list, calls body
// unless that is nil, and commits. Any goroutine may call begin.
func (t *fixture) begin(form Form, w token.Write, body func(context.Context, Tx) error) *transaction {
	list := fmt.Sprintf("transaction %d", t.clock.Add(1))
	x := &transaction{form: form, write: w, list: list, opened: newEvent(), ended: newEvent()}
	t.Cleanup(func() { <-x.ended.done })
	go func() {
		defer x.ended.signal()
		defer x.opened.signal()
		ctx, cancel := context.WithTimeout(t.Context(), transactionTimeout)
		defer cancel()
		x.receipt, x.err = t.opts.Transact(ctx, t.guard, form, w, func(tx Tx) error {
			if err := tx.Create(ctx, list, "entry"); err != nil {
				return err
			}
			x.opened.signal()
			if body == nil {
				return nil
			}
			return body(ctx, tx)
		})
	}()
	return x
}

// finish waits for x and returns its effect, which must be one of allowed. The list of x must exist
// if and only if x reports that it has written.
func (t *fixture) finish(x *transaction, allowed ...effect) effect {
	t.Helper()
	<-x.ended.done
	got := call{receipt: x.receipt, err: x.err}.observed().effect
	if errors.Is(x.err, context.DeadlineExceeded) {
		t.failf(x.write.Resource, "%v is deadlocked or starved: %v", x, x.err)
	}
	if !slices.Contains(allowed, got) {
		t.failf(x.write.Resource, "%v = %s (error: %v), want one of %v", x, got, x.err, allowed)
	}
	entries := t.entries(x.list)
	if committed := len(entries) > 0; committed != (got == written) {
		t.failf(x.write.Resource, "%v = %s, but its list is %q", x, got, entries)
	}
	return got
}

// forEachTakeover calls test for each pair of forms, with the writes of a holder and its successor
// on a new resource. The holder has already committed a transaction.
func (t *fixture) forEachTakeover(test func(oldForm, newForm Form, oldWrite, newWrite token.Write)) {
	for _, oldForm := range forms {
		for _, newForm := range forms {
			// The tokens increase from one resource to the next, and so are above any floor.
			oldToken := token.Token(t.clock.Add(2))
			resource := fmt.Sprintf("%s then %s %s", oldForm, newForm, oldToken)
			oldWrite := on(resource, oldToken, "")
			t.finish(t.begin(oldForm, oldWrite, nil), written)
			test(oldForm, newForm, oldWrite, on(resource, oldToken+1, ""))
		}
	}
}

// The first transactions of a lease start together, and none commits until all are open.
func testTransactionsOverlap(t *fixture) {
	allOpen := newEvent()
	var transactions []*transaction
	for range writers {
		transactions = append(transactions, t.begin(Concurrent, on("job", 5, ""), func(ctx context.Context, _ Tx) error {
			<-allOpen.done
			return ctx.Err()
		}))
	}
	for _, x := range transactions {
		<-x.opened.done
	}
	allOpen.signal()
	for _, x := range transactions {
		t.finish(x, written)
	}
}

// A concurrent transaction waits for a second one of its lease, in either form. Both must commit.
func testNestedTransactions(t *fixture) {
	for _, form := range forms {
		w := on(string(form), 5, "")
		inner := sync.OnceValue(func() *transaction { return t.begin(form, w, nil) })
		outer := t.begin(Concurrent, w, func(ctx context.Context, _ Tx) error {
			<-inner().ended.done
			return ctx.Err()
		})
		t.finish(outer, written)
		t.finish(inner(), written)
	}
}

func testTakeover(t *fixture) { t.checkTakeovers(func() {}) }

func testTakeoverAfterPrune(t *fixture) { t.checkTakeovers(t.prune) }

// checkTakeovers opens a transaction of the old holder, calls beforeTakeover, and starts the
// successor. Either the successor sees the old holder's write, or that write is rejected.
//
// This fails if concurrent transactions merely begin with a share lock on the fence. The successor
// takes its snapshot, and waits for that lock. The old holder commits without changing the fence.
// The successor therefore gets no conflict, and reads from a snapshot that lacks the write.
func (t *fixture) checkTakeovers(beforeTakeover func()) {
	// The old holder tries to commit either after the successor's commit, or between its read and
	// commit.
	for _, successorCommitsFirst := range []bool{true, false} {
		t.forEachTakeover(func(oldForm, newForm Form, oldWrite, newWrite token.Write) {
			takeover := newEvent()
			resume := newEvent()
			old := t.begin(oldForm, oldWrite, func(context.Context, Tx) error {
				takeover.waitUnlessBlocked()
				resume.waitUnlessBlocked()
				return nil
			})
			<-old.opened.done
			beforeTakeover()
			takeover.signal()

			var seen []string
			successor := t.begin(newForm, newWrite, func(ctx context.Context, tx Tx) (err error) {
				seen, err = tx.Entries(ctx, old.list)
				if !successorCommitsFirst {
					resume.signal()
					old.ended.waitUnlessBlocked()
				}
				return err
			})
			t.finish(successor, written)
			resume.signal()
			if t.finish(old, written, stale) == written && len(seen) == 0 {
				t.failf(oldWrite.Resource, "%v missed the write of the %v", successor, old)
			}
			t.finish(t.begin(oldForm, oldWrite, nil), stale)
		})
	}
}

// The old holder's workers run until they are rejected. Each transaction stays open until the next
// one has opened or is blocked, so the fence is always in use. The successor must still commit.
//
// This fails if a new share lock on the fence can overtake a successor that waits for the earlier
// ones. It also fails if each commit of the old holder makes the waiting successor start again.
func testSuccessorIsNotStarved(t *fixture) {
	const (
		workers  = 3
		workTime = 10 * time.Millisecond
	)
	t.forEachTakeover(func(oldForm, newForm Form, oldWrite, newWrite token.Write) {
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		defer wg.Wait()
		defer cancel()

		// A single gap between two concurrent transactions would let a starved successor through,
		// so they wait out a slow disk. An exclusive transaction always blocks the next one.
		maxWait := 5 * time.Second
		if oldForm == Exclusive {
			maxWait = blockedAfter
		}
		running := newEvent()
		latest := make(chan event, 1) // its event lets the latest transaction commit
		latest <- running
		waitForNext := func(context.Context, Tx) error {
			nextOpened := newEvent()
			previous := <-latest
			latest <- nextOpened
			previous.signal()
			time.Sleep(workTime)
			select {
			case <-nextOpened.done:
			case <-time.After(maxWait):
			case <-ctx.Done():
			}
			return nil
		}
		rejected := make(chan *transaction, workers)
		for range workers {
			wg.Go(func() {
				defer running.signal()
				for {
					last := ctx.Err() != nil // the successor has committed, or the test has failed
					x := t.begin(oldForm, oldWrite, waitForNext)
					<-x.ended.done
					if x.err != nil || last {
						rejected <- x
						return
					}
				}
			})
		}
		<-running.done
		t.finish(t.begin(newForm, newWrite, nil), written)
		cancel()
		for range workers {
			t.finish(<-rejected, stale)
		}
	})
}

// While one attempt is open, its holder or the successor starts another with the same idempotency
// key.
func testTransactionsWithSameKey(t *fixture) {
	for _, sameHolder := range []bool{true, false} {
		t.forEachTakeover(func(firstForm, secondForm Form, firstWrite, secondWrite token.Write) {
			firstWrite.IdempotencyKey = "bill"
			secondWrite.IdempotencyKey = "bill"
			allowed := []effect{written, replayed}
			if sameHolder {
				secondWrite = firstWrite
			} else {
				allowed = append(allowed, stale)
			}
			secondOpened := newEvent()
			first := t.begin(firstForm, firstWrite, func(context.Context, Tx) error {
				secondOpened.waitUnlessBlocked()
				return nil
			})
			<-first.opened.done
			second := t.begin(secondForm, secondWrite, func(context.Context, Tx) error {
				secondOpened.signal()
				return nil
			})
			firstEffect := t.finish(first, allowed...)
			secondEffect := t.finish(second, written, replayed)
			if (firstEffect == written) == (secondEffect == written) {
				t.failf(firstWrite.Resource, "%v = %s and %v = %s, want exactly one write for their idempotency key",
					first, firstEffect, second, secondEffect)
			}
			t.finish(t.begin(firstForm, firstWrite, nil), replayed)
		})
	}
}
