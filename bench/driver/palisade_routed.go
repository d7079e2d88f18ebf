package driver

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// This file controls a cluster with Config.Routed. palisade_service.go has the members' side.

// Call is what a worker of such a cluster does in place of an acquire, for one of
// loadgen.AccountCount accounts.
type Call string

// The kinds of Call. An update increments the account's row in PostgreSQL.
const (
	RoutedCount    Call = "count"    // the owner increments a counter in memory
	KilobyteCount  Call = "1kb"      // RoutedCount with an argument of 1,000 bytes
	MegabyteCount  Call = "1mb"      // RoutedCount with an argument of a million bytes
	RoutedUpdate   Call = "routed"   // RoutedCount around an update with Guard.DoConcurrent
	ColumnUpdate   Call = "column"   // RoutedCount around one statement that checks a fence column
	LockedUpdate   Call = "lock"     // an update with sqlfence.Fence, under a new lease
	AdvisoryUpdate Call = "advisory" // an update under an advisory lock
	routedNothing  Call = "nothing"  // the owner returns at once
)

// UpdatePrefix is the prefix of the keys of all updates, in every round. With new keys, the owners
// of the accounts would change, and most calls of Fence would have to insert a row.
const UpdatePrefix = "account"

// IsRouted reports whether the call runs in the member that owns its account.
func (c Call) IsRouted() bool { return c != LockedUpdate && c != AdvisoryUpdate }

// IsUpdate reports whether the call needs PostgreSQL.
func (c Call) IsUpdate() bool { return !c.IsRouted() || c == RoutedUpdate || c == ColumnUpdate }

// Caller is a Cluster that supports the routed and update workloads, given Config.Routed.
type Caller interface {
	// SelectCall sets the call that the pools' workers make. The first update starts PostgreSQL.
	SelectCall(ctx context.Context, call Call) error
	// CheckCalls returns an error unless each call since SelectCall has taken effect once, and the
	// routed calls for each account took turns. It returns the fraction that was not forwarded.
	CheckCalls(ctx context.Context, call Call) (local float64, err error)
	// Tenants returns the means to add clients to the cluster.
	Tenants() Sharer
}

// Tally holds a member's counts since SelectCall.
type Tally struct {
	// Returned counts the successful calls of its workers, and Forwarded those that ran elsewhere.
	Returned, Forwarded uint64
	// Counters holds the counter of each account.
	Counters [loadgen.AccountCount]uint64
}

// startRouters starts a Service in each member, and waits until their shares are even.
func (c *palisadeCluster) startRouters(ctx context.Context) error {
	for _, node := range c.nodes {
		if err := node.Call(ctx, "StartRouter", c.delay, &process.Empty{}); err != nil {
			return err
		}
	}
	for {
		shares, err := process.CallAll[int](ctx, c.nodes, "Share")
		if err != nil {
			return err
		}
		total := 0
		for _, share := range shares {
			total += share
		}
		if total == routedPartitions && slices.Max(shares)-slices.Min(shares) <= 1 {
			return nil
		}
		time.Sleep(settleInterval)
	}
}

// Tenants implements Caller.
func (c *palisadeCluster) Tenants() Sharer { return &palisadeClientCluster{members: c} }

// SelectCall implements Caller.
func (c *palisadeCluster) SelectCall(ctx context.Context, call Call) error {
	if call.IsUpdate() {
		if err := c.resetAccounts(ctx); err != nil {
			return err
		}
	}
	for _, node := range c.nodes {
		if err := node.Call(ctx, "SelectCall", call, &process.Empty{}); err != nil {
			return err
		}
	}
	return nil
}

// resetAccounts gives each account a row with a balance of zero.
func (c *palisadeCluster) resetAccounts(ctx context.Context) error {
	if c.database == nil {
		return c.createAccounts(ctx)
	}
	_, err := c.database.db.ExecContext(ctx, `UPDATE account SET balance = 0`)
	return err
}

// createAccounts starts the database, inserts the accounts, and connects the members.
func (c *palisadeCluster) createAccounts(ctx context.Context) error {
	if err := c.startDatabase(ctx); err != nil {
		return err
	}
	const insert = `INSERT INTO account SELECT generate_series(0, $1::int - 1), 0`
	if _, err := c.database.db.ExecContext(ctx, insert, loadgen.AccountCount); err != nil {
		return err
	}
	for _, node := range c.nodes {
		if err := node.Call(ctx, "ConnectDatabase", c.database.url, &process.Empty{}); err != nil {
			return err
		}
	}
	return nil
}

// CheckCalls implements Caller.
func (c *palisadeCluster) CheckCalls(ctx context.Context, call Call) (local float64, err error) {
	tallies, err := process.CallAll[Tally](ctx, c.nodes, "Tally")
	if err != nil {
		return 0, err
	}
	var returned, forwarded uint64
	for _, t := range tallies {
		returned += t.Returned
		forwarded += t.Forwarded
	}
	if call.IsRouted() {
		err = checkCounters(tallies, returned)
	}
	if call.IsUpdate() {
		err = errors.Join(err, c.checkBalances(ctx, returned))
	}
	return 1 - float64(forwarded)/float64(returned), err
}

// checkCounters returns an error unless one member has counted all calls for each account, and the
// counters add up to calls. Two calls that overlap increment their counter only once.
func checkCounters(tallies []Tally, calls uint64) error {
	var counted uint64
	for account := range loadgen.AccountCount {
		owners := 0
		for i := range tallies {
			if count := tallies[i].Counters[account]; count > 0 {
				counted += count
				owners++
			}
		}
		if owners > 1 {
			return fmt.Errorf("%d members ran calls for account %d", owners, account)
		}
	}
	if counted != calls {
		return fmt.Errorf("%d calls returned, but the counters add up to %d", calls, counted)
	}
	return nil
}

// checkBalances returns an error unless the balances add up to calls.
func (c *palisadeCluster) checkBalances(ctx context.Context, calls uint64) error {
	var total uint64
	if err := c.database.db.QueryRowContext(ctx, `SELECT sum(balance) FROM account`).Scan(&total); err != nil {
		return err
	}
	if total != calls {
		return fmt.Errorf("%d calls returned, but the balances add up to %d", calls, total)
	}
	return nil
}
