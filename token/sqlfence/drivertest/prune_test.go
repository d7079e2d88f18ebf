package drivertest

import (
	"database/sql"
	"fmt"
	"hash/crc32"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// backdateFences makes every fence older than pruneAge.
func (f fixture) backdateFences(t *testing.T) {
	t.Helper()
	at := `'2000-01-01'`
	if f.dialect == sqlfence.SQLite {
		at = `0`
	}
	f.exec(t, `UPDATE palisade_fence SET at = `+at)
}

func (f fixture) prune(t *testing.T) int {
	t.Helper()
	deleted, err := f.guard.PruneFences(t.Context(), "", pruneAge)
	require.NoError(t, err)
	return int(deleted)
}

func (f fixture) pruneAll(t *testing.T) int {
	t.Helper()
	return f.prunePrefix(t, "")
}

// A leader's token is far below those of the orders, of which there are enough to fill batches.
func TestPruneFences_KeepsLeaderThatWrites(t *testing.T) {
	const orders = 26_000
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		rows := make([]string, orders)
		for i := range rows {
			rows[i] = fmt.Sprintf("('order/%d', 100)", i)
		}
		f.exec(t, `INSERT INTO palisade_fence (resource, token) VALUES `+strings.Join(rows, ", "))
		lead := func() {
			f.accept(t, "accepts", 5)
			for resource, write := range map[string]writeFunc{"alone": f.guard.DoWithReceipt, "with workers": f.guard.DoConcurrentWithReceipt} {
				_, err := write(t.Context(), token.Write{Resource: resource, Token: 5}, nothing)
				require.NoError(t, err)
			}
		}
		lead()
		f.backdateFences(t)
		lead()
		require.Equal(t, orders, f.prune(t))
		lead()

		require.Equal(t, 3, f.pruneAll(t))
		idle := token.Write{Resource: "with workers", Token: 5}
		_, err := f.guard.DoConcurrentWithReceipt(t.Context(), idle, nothing)
		require.Equal(t, &token.StaleError{Resource: idle.Resource, Given: 5, Highest: 100, Pruned: true}, err)
	})
}

// prunePrefix prunes all fences under prefix, however recently they were used.
func (f fixture) prunePrefix(t *testing.T, prefix string) int {
	t.Helper()
	f.backdateFences(t)
	deleted, err := f.guard.PruneFences(t.Context(), prefix, pruneAge)
	require.NoError(t, err)
	return int(deleted)
}

// The leader follows docs/guides/fencing.md: it calls Accept once, and then does not write for
// weeks.
func TestPruneFences_KeepsIdleLeaderOutsidePrefix(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		// These have the same CRC-32, and so the same floor.
		const election, order = "plumless", "buckeroo"
		const leader, standby = 5, 6
		f.accept(t, election, leader)
		f.accept(t, order, 100)
		require.Equal(t, 1, f.prunePrefix(t, "buck"))
		f.accept(t, election, leader)
		f.accept(t, election, standby)

		require.Equal(t, 1, f.prunePrefix(t, "plum"))
		err := f.guard.Accept(t.Context(), token.Write{Resource: order, Token: 99})
		require.ErrorIs(t, err, token.ErrStale, "pruning a lower fence must not lower the floor")
	})
}

func TestPruneFences_PrefixIsLiteral(t *testing.T) {
	// No prefix begins with another.
	prefixes := []string{"a%", "a_", `a\`, "a'", "a ", "ab", "aB", "Ab", "áb", "🔒", "🔑", "\U0010FFFF"}
	suffixes := []string{"", "\t", "\U0010FFFF1"}
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		f.accept(t, "a", 5)
		for _, prefix := range prefixes {
			for _, suffix := range suffixes {
				f.accept(t, prefix+suffix, 5)
			}
		}
		for _, prefix := range prefixes {
			require.Equal(t, len(suffixes), f.prunePrefix(t, prefix), "%q", prefix)
		}
		for _, prefix := range []string{"a\x00", "\xc3"} {
			_, err := f.guard.PruneFences(t.Context(), prefix, pruneAge)
			require.ErrorIs(t, err, token.ErrInvalid)
		}
	})
}

// ageFences makes every fence on PostgreSQL older by d.
func (f fixture) ageFences(t *testing.T, d time.Duration) {
	t.Helper()
	f.exec(t, `UPDATE palisade_fence SET at = at - make_interval(secs => $1)`, d.Seconds())
}

func TestDoConcurrent_RecordsUseOnceAMinute(t *testing.T) {
	f := newFixture(t, postgresAt(sql.LevelReadCommitted), sqlfence.Config{})
	// recordsUse makes a write, and reports whether it has changed the fence's row.
	recordsUse := func() bool {
		const rowVersion = `SELECT xmin::text::bigint FROM palisade_fence`
		before := f.queryInt(t, rowVersion)
		require.NoError(t, f.during(t, document(5), func() {}))
		return f.queryInt(t, rowVersion) != before
	}
	require.NoError(t, f.during(t, document(5), func() {}))
	f.ageFences(t, 40*time.Second)
	require.False(t, recordsUse())
	f.ageFences(t, 21*time.Second)
	require.True(t, recordsUse())
	require.False(t, recordsUse())
}

// DoConcurrent records its use only once a minute, so its fence must be kept for a minute longer.
func TestPruneFences_AllowsForUnrecordedUse(t *testing.T) {
	f := newFixture(t, postgresAt(sql.LevelReadCommitted), sqlfence.Config{})
	require.NoError(t, f.during(t, document(5), func() {}))
	f.ageFences(t, pruneAge+40*time.Second)
	require.Zero(t, f.prune(t))
	f.ageFences(t, 21*time.Second)
	require.Equal(t, 1, f.prune(t))
}

// Another holder writes, and its fence is pruned, between the transaction's snapshot and Fence.
func TestPruneFences_AfterSnapshot(t *testing.T) {
	onEachTx(t, func(t *testing.T, f fixture, begin beginFunc) {
		if f.name == "SQLite/RollbackJournal" {
			t.Skip("a reader blocks all writers")
		}
		const other = 5 // in the second round, pruning does not change the floor's token
		for round, own := range []token.Token{4, 6} {
			tx := begin(t, f)
			require.NoError(t, tx.exec(`SELECT count(*) FROM parent`))
			require.NoError(t, (<-f.goDo(t.Context(), other, f.increment(other))).err)
			require.Equal(t, 1, f.pruneAll(t))
			switch err := tx.fence(t.Context(), "document", own); {
			case f.dialect.Retryable(err):
				require.NotEqual(t, sql.LevelReadCommitted, f.level, "%v", err)
			case own < other:
				require.ErrorIs(t, err, token.ErrStale)
			default:
				require.NoError(t, err)
				writes, err := tx.writes()
				require.NoError(t, err)
				require.EqualValues(t, round+1, writes)
			}
			_ = tx.rollback()
		}
	})
}

func TestPruneFences_DoesNotWaitForTransactions(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		if tgt.dialect == sqlfence.SQLite {
			t.Skip("SQLite has one writer")
		}
		f := newFixture(t, tgt, sqlfence.Config{})
		// These have the same CRC-32, and so the same floor.
		const created, sameFloor = "plumless", "buckeroo"
		f.accept(t, sameFloor, 5)
		f.accept(t, "locked", 5)
		// One batch is most of the table, so the database would prefer to scan it.
		const unused, buckets = 50, 256
		for i, accepted := 0, 0; accepted < unused; i++ {
			if resource := fmt.Sprint(i); crc32.ChecksumIEEE([]byte(resource))%buckets == 0 {
				f.accept(t, resource, 5)
				accepted++
			}
		}
		f.backdateFences(t)
		tx := beginSQL(t, f)
		require.NoError(t, tx.fence(t.Context(), "locked", 5))
		require.NoError(t, tx.fence(t.Context(), created, 5))
		deleted, err := f.guard.PruneFences(boundedContext(t), "", pruneAge)
		require.NoError(t, err)
		require.EqualValues(t, unused, deleted)
		require.NoError(t, tx.commit())
		require.Equal(t, 1, f.prune(t), sameFloor)
	})
}

func TestGuard_MissingFloors(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		f.exec(t, `DELETE FROM palisade_floor`)
		err := f.guard.Accept(t.Context(), document(5))
		require.ErrorIs(t, err, sqlfence.ErrCorrupt)
		require.ErrorContains(t, err, "call sqlfence.Migrate")
		require.NoError(t, sqlfence.Migrate(t.Context(), f.db, f.dialect))
		f.accept(t, "document", 5)
	})
}
