package drivertest

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// backdate moves a receipt's timestamp into the past.
func (f fixture) backdate(t *testing.T, key string, by time.Duration) {
	t.Helper()
	if f.dialect == sqlfence.SQLite {
		f.exec(t, `UPDATE palisade_operation SET at = at - $1 WHERE operation = $2`, by.Milliseconds(), key)
		return
	}
	if f.dialect == sqlfence.MySQL {
		f.exec(t, `UPDATE palisade_operation SET at = at - INTERVAL $1 MICROSECOND WHERE operation = $2`, by.Microseconds(), key)
		return
	}
	f.exec(t, `UPDATE palisade_operation SET at = at - $1::bigint * interval '1 millisecond' WHERE operation = $2`,
		by.Milliseconds(), key)
}

func TestPruneReceipts_DeletesOnlyOldReceipts(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		ctx := context.Background()
		write := func(key token.IdempotencyKey, n token.Token) (token.Receipt, error) {
			return f.guard.DoWithReceipt(ctx, token.Write{Resource: "document", Token: n, IdempotencyKey: key}, f.increment(1))
		}
		for _, key := range []token.IdempotencyKey{"old", "recent"} {
			_, err := write(key, 5)
			require.NoError(t, err)
		}
		const margin = time.Minute // longer than the test
		f.backdate(t, "old", pruneAge+margin)
		f.backdate(t, "recent", pruneAge-margin)
		count, err := f.guard.PruneReceipts(ctx, "", pruneAge)
		require.NoError(t, err)
		require.EqualValues(t, 1, count)

		receipt, err := write("recent", 6)
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 5, Value: []byte("2"), Replayed: true}, receipt)
		_, err = write("old", 5)
		require.ErrorIs(t, err, token.ErrStale, "the fence must remain")
		receipt, err = write("old", 6)
		require.NoError(t, err)
		require.Equal(t, token.Receipt{Token: 6, Value: []byte("3")}, receipt)
	})
}

// insertPrunable inserts count old receipts for a resource, with the keys "0", "1" and so on.
func (f fixture) insertPrunable(t *testing.T, resource string, count int) {
	rows := make([]string, count)
	for i := range rows {
		rows[i] = fmt.Sprintf("('%s', '%d', 5, '', %s)", resource, i, f.twoHoursAgo())
	}
	f.exec(t, `INSERT INTO palisade_operation (resource, operation, token, value, at) VALUES `+strings.Join(rows, ", "))
}

func (f fixture) pruneReceipts(t *testing.T, prefix string) int {
	t.Helper()
	deleted, err := f.guard.PruneReceipts(boundedContext(t), prefix, pruneAge)
	require.NoError(t, err)
	return int(deleted)
}

func TestPruneReceipts_DeletesEachPageUnderPrefix(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		outside := []string{"API_/1", "api_", "api_0", "apix/1", "billing"}
		for _, resource := range outside {
			f.insertPrunable(t, resource, 1)
		}
		const many = sqlfence.MaxPruneRows + 1
		inside := []string{"api_/", "api_/1", "api_/é"}
		for _, resource := range inside {
			f.insertPrunable(t, resource, many)
		}
		recent := token.Write{Resource: "api_/1", Token: 5, IdempotencyKey: "5 is among the old keys"}
		_, err := f.guard.DoWithReceipt(t.Context(), recent, nothing)
		require.NoError(t, err)

		require.Equal(t, len(inside)*many, f.pruneReceipts(t, "api_/"))
		require.EqualValues(t, len(outside)+1, f.dbState(t).receipts)
		require.Equal(t, len(outside), f.pruneReceipts(t, ""))
	})
}

func TestPruneReceipts_CountsRowsBeforeError(t *testing.T) {
	onEachServer(t, func(t *testing.T, f fixture, fc *faultyConnector) {
		const many = 2 * sqlfence.MaxPruneRows
		f.insertPrunable(t, "document", many)
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		pages := 0
		pruner := f.before(t, fc, "SELECT resource, operation", func(func(string)) {
			pages++
			if pages == 2 {
				cancel()
			}
		})
		deleted, err := pruner.guard.PruneReceipts(ctx, "", pruneAge)
		require.ErrorIs(t, err, context.Canceled)
		require.Positive(t, deleted)
		require.Equal(t, many-deleted, f.dbState(t).receipts)
	})
}

// One open job has a new receipt among the old ones, and a transaction has locked an old one.
func TestPruneReceipts_SkipsLockedRows(t *testing.T) {
	onEachServer(t, func(t *testing.T, f fixture, _ *faultyConnector) {
		f.insertPrunable(t, "document", 4)
		tx := beginSQL(t, f)
		require.NoError(t, tx.exec(`UPDATE palisade_operation SET token = 6 WHERE resource = 'document' AND operation = '2'`))
		require.NoError(t, f.during(t, token.WithIdempotencyKey(document(5), "1 is among the old keys"), func() {
			assert.Equal(t, 3, f.pruneReceipts(t, ""))
		}))
		require.NoError(t, tx.commit())
		require.Equal(t, 1, f.pruneReceipts(t, ""))
	})
}

func TestPruneReceipts_KeepsReceiptStoredMeanwhile(t *testing.T) {
	onEachServer(t, func(t *testing.T, f fixture, fc *faultyConnector) {
		f.insertPrunable(t, "document", 1)
		deletion := "DELETE"
		if f.dialect == sqlfence.MySQL {
			deletion = "/*M! SET STATEMENT"
		}
		pruner := f.before(t, fc, deletion, func(func(string)) {
			assert.Equal(t, 1, f.pruneReceipts(t, ""))
			_, err := f.guard.DoWithReceipt(t.Context(), token.WithIdempotencyKey(document(5), "0"), nothing)
			assert.NoError(t, err)
		})
		require.Zero(t, pruner.pruneReceipts(t, ""))
	})
}

func TestPruneReceipts_ReadsEachRowAFewTimes(t *testing.T) {
	for _, server := range []struct {
		target
		analyze  string
		rowsRead func(t *testing.T, f fixture) int64
	}{
		{postgresAt(sql.LevelDefault), `ANALYZE palisade_operation`, postgresRowsRead},
		{mysqlDefault, `ANALYZE TABLE palisade_operation`, mysqlRowsRead},
	} {
		fixtures := map[string]func(*testing.T, target) fixture{
			"Current": func(t *testing.T, tgt target) fixture { return newFixture(t, tgt, sqlfence.Config{}) },
			"Indexed": newIndexedFixture,
		}
		for tables, create := range fixtures {
			t.Run(server.name+"/"+tables, func(t *testing.T) {
				const (
					many           = 20 * sqlfence.MaxPruneRows
					maxReadsPerRow = 8
				)
				f := create(t, server.target)
				f.db.SetMaxOpenConns(1) // the counters are those of a session
				f.insertPrunable(t, "billing", many)
				f.insertPrunable(t, "order", many)
				f.exec(t, server.analyze)
				before := server.rowsRead(t, f)
				require.Equal(t, many, f.pruneReceipts(t, "order"))
				require.Less(t, server.rowsRead(t, f)-before, int64(maxReadsPerRow*many))
			})
		}
	}
}

// Every write with an idempotency key would maintain another index, and no query would use it.
func TestMigrate_ReceiptsHaveOnlyPrimaryKey(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		countIndexes := map[sqlfence.Dialect]string{
			sqlfence.PostgreSQL: `SELECT count(*) FROM pg_index WHERE indrelid = 'palisade_operation'::regclass`,
			sqlfence.SQLite:     `SELECT count(*) FROM pragma_index_list('palisade_operation')`,
			sqlfence.MySQL: `SELECT count(DISTINCT index_name) FROM information_schema.statistics
WHERE table_schema = database() AND table_name = 'palisade_operation'`,
		}
		f := newFixture(t, tgt, sqlfence.Config{})
		require.EqualValues(t, 1, f.queryInt(t, countIndexes[f.dialect]))
	})
}

// postgresRowsRead adds the counts that the session has reported to those that it has not.
func postgresRowsRead(t *testing.T, f fixture) int64 {
	return f.queryInt(t, `SELECT sum(seq_tup_read + idx_tup_fetch) FROM (
SELECT relid, seq_tup_read, idx_tup_fetch FROM pg_stat_user_tables UNION ALL
SELECT relid, seq_tup_read, idx_tup_fetch FROM pg_stat_xact_user_tables) AS counts
WHERE relid = 'palisade_operation'::regclass`)
}

func mysqlRowsRead(t *testing.T, f fixture) (total int64) {
	for _, counter := range []string{"Handler_read_next", "Handler_read_rnd_next"} {
		var rows int64
		require.NoError(t, f.db.QueryRowContext(t.Context(), `SHOW SESSION STATUS LIKE '`+counter+`'`).Scan(new(string), &rows))
		total += rows
	}
	return total
}
