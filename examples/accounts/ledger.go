package main

import (
	"context"
	"database/sql"
	"errors"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/examples/accounts/guarded"
	"github.com/palisade-go/palisade/token"
)

// maxCachedAccounts is the most accounts that one partition keeps in memory.
const maxCachedAccounts = 10_000

var (
	errInsufficientFunds = guarded.ErrInsufficientFunds
	errOverflow          = guarded.ErrOverflow
)

// A ledger serves the accounts of one partition, under one lease. The Service runs one call at a
// time for each account, but calls for different accounts overlap.
type ledger struct {
	store *store
	fence fence

	// balances has the accounts that were used most recently. It is safe for concurrent use.
	//
	// An account enters it only after its fence has been raised. Suppose that the owner kept the
	// result of a plain SELECT. A late write of the previous owner could still change the row, and
	// this owner's next write would overwrite that change.
	balances *lru.Cache[string, int64]
}

// load returns an empty ledger for a partition whose lease has the token tok. It reads no account.
func (s *store) load(ctx context.Context, tok token.Token) (*ledger, error) {
	// The timeout starts after the wait. Otherwise many loads at once could all time out.
	if err := s.reserve(ctx); err != nil {
		return nil, err
	}
	defer s.release()
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()

	generation, err := s.generation(ctx)
	if err != nil {
		return nil, err
	}
	balances, err := lru.New[string, int64](maxCachedAccounts)
	if err != nil {
		return nil, err
	}
	return &ledger{store: s, fence: fence{generation, tok}, balances: balances}, nil
}

// loadAccounts is the loadFunc of this ledger.
func (s *store) loadAccounts(ctx context.Context, _ int, lease *coordinator.Lease) (accounts, error) {
	return s.load(ctx, lease.Token())
}

// apply implements accounts.
func (l *ledger) apply(ctx context.Context, c call) (int64, error) {
	balance, cached := l.balances.Get(c.Account)
	if cached && c.isRead() {
		return balance, nil
	}

	if err := l.store.reserveForCall(ctx); err != nil {
		return 0, err
	}
	defer l.store.release()
	ctx, cancel := context.WithTimeout(ctx, databaseTimeout)
	defer cancel()

	if !cached {
		var err error
		balance, err = l.fetch(ctx, c)
		if err != nil {
			return 0, err
		}
	}
	if c.isRead() {
		return balance, nil
	}
	return l.write(ctx, c, balance)
}

// fetch raises the fence of c's account, and returns its balance. It does so even for a read; see
// ledger.balances.
func (l *ledger) fetch(ctx context.Context, c call) (int64, error) {
	raise := l.store.raiseOrCreate
	if c.isRead() {
		raise = l.store.raise
	}
	balance, err := raise(ctx, l.fence, c.Account)
	switch {
	case errors.Is(err, sql.ErrNoRows):
		return 0, nil // the account has no row, and so no fence that would allow keeping this value
	case errors.Is(err, token.ErrStale):
		return 0, err // the next load gets a new token, and the current generation
	case err != nil:
		return 0, partition.Unchanged(err) // a raise changes no balance, even if it commits later
	}
	l.balances.Add(c.Account, balance)
	return balance, nil
}

// write runs a deposit or withdrawal on an account that has the given balance.
func (l *ledger) write(ctx context.Context, c call, balance int64) (int64, error) {
	// A refusal gets a receipt too. Suppose that an attempt waits in a paused process, and that its
	// retry is refused. Without a receipt, that attempt could still succeed after the next deposit.
	next := balance + c.Cents // negative after an overflow too
	outcome := sql.NullInt64{Int64: next, Valid: next >= 0}

	r, err := l.store.write(ctx, l.fence, c, balance, outcome)
	if err != nil {
		// The write may still commit, at any later time. So the partition must load again, with a
		// new token. The account's next call then raises the fence, which shuts the write out.
		//
		// It is not enough to drop the account from memory. The next call would raise the fence to
		// the same token, and the late write would pass and overwrite that call's balance.
		return 0, err
	}

	switch {
	case r.replayed:
		// The receipt can be this call's own: if a connection breaks after the commit, the driver
		// may send the statement again. The balance in memory would then lack this call.
		l.balances.Remove(c.Account)
	case r.balance.Valid:
		l.balances.Add(c.Account, next)
	}

	switch {
	case r.cents != c.Cents:
		return 0, partition.Unchanged(token.ErrIdempotencyKeyReused)
	case !r.balance.Valid && c.Cents > 0:
		return 0, partition.Unchanged(errOverflow)
	case !r.balance.Valid:
		return 0, partition.Unchanged(errInsufficientFunds)
	}
	return r.balance.Int64, nil
}
