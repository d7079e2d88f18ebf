package fencetest

import (
	"context"
	"maps"
	"time"

	"github.com/palisade-go/palisade/token"
)

// fakeTx is a transaction with snapshot isolation.
type fakeTx struct{ snapshot, created map[string][]string }

func (tx fakeTx) Create(_ context.Context, list, entry string) error {
	tx.created[list] = []string{entry}
	return nil
}

func (tx fakeTx) Entries(_ context.Context, list string) ([]string, error) {
	return tx.snapshot[list], nil
}

// transactFake raises the fence before it takes its snapshot, and checks the fence again at the
// commit. It treats both forms alike.
func transactFake(ctx context.Context, guard Guard, _ Form, w token.Write, fn func(Tx) error) (token.Receipt, error) {
	g := guard.(*fakeGuard)
	g.mu.Lock()
	defer g.mu.Unlock()
	key := [2]string{w.Resource, string(w.IdempotencyKey)}
	if _, ok := g.receipts[key]; ok {
		return token.Receipt{Replayed: true}, nil
	}

	// As in PostgreSQL, the snapshot precedes any wait for a lock.
	tx := fakeTx{snapshot: make(map[string][]string), created: make(map[string][]string)}
	if w.Token > g.fence(w.Resource) { // only successors read
		maps.Copy(tx.snapshot, g.lists)
	}
	for g.mustWait(w) {
		if err := ctx.Err(); err != nil {
			return token.Receipt{}, err
		}
		g.mu.Unlock()
		time.Sleep(10 * time.Millisecond)
		g.mu.Lock()
	}
	if err := g.check(w); err != nil {
		return token.Receipt{}, err
	}
	g.fences[w.Resource] = w.Token

	g.openTransactions++
	g.mu.Unlock()
	err := fn(tx)
	g.mu.Lock()
	g.openTransactions--
	if err != nil {
		return token.Receipt{}, err
	}

	if _, ok := g.receipts[key]; ok && g.bug != checksOnlyAtBegin {
		return token.Receipt{Replayed: true}, nil
	}
	if err := g.check(w); err != nil && g.bug != checksOnlyAtBegin {
		return token.Receipt{}, err
	}
	maps.Copy(g.lists, tx.created)
	receipt := token.Receipt{Token: w.Token}
	if w.IdempotencyKey != "" {
		g.receipts[key] = receipt
	}
	return receipt, nil
}

// mustWait reports whether the locks of open transactions block a new one.
func (g *fakeGuard) mustWait(w token.Write) bool {
	raises := w.Token > g.fence(w.Resource)
	needsExclusiveLock := g.bug == neverOverlaps || g.bug == shareLocksFirst && raises
	return needsExclusiveLock && g.openTransactions > 0
}
