package main

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"os"
	"regexp"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token"
)

var (
	errInvalid  = errors.New("invalid transfer")
	errDeclined = errors.New("transfer declined")
	errReusedID = errors.New("another transfer has this id")
)

// transferTTL is how long the accounts stay locked if a process dies during a transfer. The
// transfers that wait for them fail after workTimeout, so the default of 15 seconds is too long.
//
// With a short TTL, a process that pauses is more likely to lose its leases and then write. That is
// safe, because the guard rejects the write if a later holder has written, and the caller retries.
//
// A TTL must be at least four election timeouts, so it follows PALISADE_ELECTION_TIMEOUT.
var transferTTL = 4 * cmp.Or(configuredElectionTimeout(), member.DefaultElectionTimeout)

// configuredElectionTimeout returns zero if the variable is unset. OpenOrConnect reports an invalid
// value.
func configuredElectionTimeout() time.Duration {
	timeout, _ := time.ParseDuration(os.Getenv("PALISADE_ELECTION_TIMEOUT"))
	return timeout
}

var validName = regexp.MustCompile(`^[\w-]{1,64}$`)

// A transfer moves money between two accounts.
type transfer struct {
	ID    string `json:"id"` // chosen by the caller, and the same for every retry
	From  string `json:"from"`
	To    string `json:"to"`
	Cents int64  `json:"cents"`
}

// A decision is the result of a transfer. The guard stores it in a receipt, and returns it to every
// retry.
//
// A declined transfer needs a receipt too. Suppose that a request is delayed in a paused process,
// and that its retry is declined. Then money arrives, and the process resumes. Without a receipt,
// it would apply a transfer that the caller knows as declined.
type decision struct {
	Declined string // the reason, or empty if the money has moved
}

func (t transfer) validate() error {
	switch {
	case !validName.MatchString(t.ID), !validName.MatchString(t.From), !validName.MatchString(t.To):
		return fmt.Errorf("%w: id, from and to must each have 1 to 64 letters, digits, hyphens or underscores", errInvalid)
	case t.From == t.To:
		return fmt.Errorf("%w: from and to must differ", errInvalid)
	case t.Cents <= 0:
		return fmt.Errorf("%w: cents must be positive", errInvalid)
	}
	return nil
}

// execute locks both accounts, and applies t in a fenced transaction unless an earlier call has
// decided it. It is safe to call again after any error.
func (t transfer) execute(ctx context.Context, c *coordinator.Coordinator, s *store) error {
	if err := t.validate(); err != nil {
		return err
	}
	var d decision
	// The guard compares the lock keys of a retry by itself, but not their order or the amount.
	request := fmt.Appendf(nil, "%s %s %d", t.From, t.To, t.Cents)
	// The order of the keys does not matter: opposite transfers cannot deadlock.
	keys := []string{"account/" + t.From, "account/" + t.To}
	err := c.DoAll(ctx, keys, func(_ context.Context, leases *coordinator.LeaseSet) error {
		once := token.WithIdempotencyKey(leases, token.IdempotencyKey(t.ID))
		once = token.WithFingerprint(once, request)
		// This short transaction keeps the request's context, so it may finish after the leases are
		// lost. That is safe, because the guard rejects it if a later holder has written.
		receipt, err := s.guard.DoWithReceipt(ctx, once, t.apply)
		if err != nil {
			return err
		}
		return json.Unmarshal(receipt.Value, &d)
	}, coordinator.WithTTL(transferTTL))
	switch {
	case errors.Is(err, token.ErrIdempotencyKeyReused):
		return errReusedID // the guard's error shows a lock key
	case err != nil:
		return err
	case d.Declined != "":
		return fmt.Errorf("%w: %s", errDeclined, d.Declined)
	}
	return nil
}

// apply moves the money if it can, and returns the decision as JSON. The fence ensures that nobody
// changes a balance between the read and the write.
func (t transfer) apply(ctx context.Context, tx *sql.Tx) ([]byte, error) {
	from, err := readBalance(ctx, tx, t.From)
	if err != nil {
		return nil, err
	}
	to, err := readBalance(ctx, tx, t.To)
	if err != nil {
		return nil, err
	}
	if from < t.Cents {
		return json.Marshal(decision{Declined: "insufficient funds"})
	}
	if to > math.MaxInt64-t.Cents {
		return json.Marshal(decision{Declined: "the recipient's balance would overflow"})
	}
	if err := writeBalance(ctx, tx, t.From, from-t.Cents); err != nil {
		return nil, err
	}
	if err := writeBalance(ctx, tx, t.To, to+t.Cents); err != nil {
		return nil, err
	}
	return json.Marshal(decision{})
}
