// Package sqlfence checks fencing tokens inside PostgreSQL, MySQL, MariaDB and
// SQLite transactions.
//
// Call [Migrate] at startup, and [Fence] at the start of each transaction:
//
//	if err := sqlfence.Fence(ctx, tx, sqlfence.PostgreSQL, lease); err != nil {
//		return err // tx has been rolled back
//	}
//
// Each lock key has its own fence, so write a row only under one key. Transactions that call Fence
// for one key take turns. For a native pgx transaction, use the nested module pgxfence. To protect
// a single row without extra tables, see [RequireRowsAffected] and [UpdateMySQL].
//
// # Guard
//
// A [Guard] manages the transaction itself, and adds retries and idempotency keys.
// It uses the same fences as Fence.
//
// [Guard.Do] runs these steps in one transaction:
//
//  1. Lock and raise the resource's fence, and reject a token that is below it.
//  2. If the idempotency key is recorded, commit and report success. If it was recorded with other
//     lock keys or another fingerprint, return [token.ErrIdempotencyKeyReused] instead.
//  3. Call the write function.
//  4. Record the receipt and commit.
//
// A call with a stale token has the result of step 2 too, if its idempotency key is recorded.
// [Guard.DoWithReceipt] returns the receipt.
//
// Guarded writes to a resource are therefore serialized, and each sees the
// results of all earlier ones, at every supported isolation level.
//
// [Guard.DoConcurrent] lets the transactions of one lease overlap, as a leader with workers needs.
// [Guard.PruneFences] deletes the fences of keys that are no longer used.
//
// # Limitations
//
// The guard cannot detect writes that bypass it.
//
// The fence relies on the row locks of one database node. The dialect [MySQL] refuses the servers
// that are known to lack those; see [MySQLOneWriter] for Galera.
//
// A holder that pauses inside its transaction blocks the next holder until
// PostgreSQL ends the session; see [Config.IdleTimeout]. That does not happen while the holder
// sends data, as with COPY FROM. MySQL needs timeouts in the DSN. SQLite has a single write lock
// per file and no such timeout. [Paused holders] has the settings.
//
// On MySQL, a deadlock or DDL ends the transaction, and later statements commit
// one by one without a fence. Stop at the first error, and do not run DDL.
// A Guard reports such an end as [ErrTxDone], but Fence cannot.
//
// End a transaction through its driver. On PostgreSQL, Fence cannot tell that the application has
// sent COMMIT or ROLLBACK as a statement, and then protects nothing.
//
// Reads from a replica may be older than the fence. Restoring a backup also
// restores old fences and loses recent receipts. Stop all writers during a
// restore, and have each holder call [Guard.Accept] afterward.
//
// The package recognizes the errors of pgx, lib/pq, go-sql-driver/mysql,
// modernc.org/sqlite and mattn/go-sqlite3. With other drivers nothing is retried,
// and every failed commit returns [token.ErrUnknownOutcome].
//
// See also the [guide]. Examples for sqlx, GORM and ent are in the nested module drivertest, which
// keeps database drivers out of this module.
//
// [Paused holders]: https://github.com/palisade-go/palisade/blob/main/docs/guides/sql.md#paused-holders
// [guide]: https://github.com/palisade-go/palisade/blob/main/docs/guides/sql.md
package sqlfence
