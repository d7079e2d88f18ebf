// Package sqlfence checks fencing tokens inside PostgreSQL and SQLite
// transactions.
//
// A resource is an application-chosen name for the rows that one lock key
// protects. A [Guard] stores each resource's fence in a table created by
// [Migrate] or [Schema]. To protect a single row without extra tables, see
// [RequireRowsAffected].
//
// [Guard.Do] runs these steps in one transaction:
//
//  1. Lock the resource's fence row.
//  2. If the idempotency key is recorded, raise the fence and return its receipt.
//  3. Reject a token that is below the fence.
//  4. Call the write function.
//  5. Raise the fence, record the receipt and commit.
//
// Guarded writes to a resource are therefore serialized, and each sees the
// results of all earlier ones, at every supported isolation level.
//
// # Limitations
//
// The guard cannot detect writes that bypass it.
//
// A holder that pauses inside its write function blocks the next holder until
// PostgreSQL ends the session; see [Config.IdleTimeout]. SQLite has a single
// write lock per file and no such timeout.
//
// Reads from a replica may be older than the fence. Restoring a backup also
// restores old fences and loses recent receipts. Stop all writers during a
// restore, and have each holder call [Guard.Accept] afterward.
//
// Errors are classified by their SQLState method (pgx, lib/pq) or Code method
// (modernc.org/sqlite). With other drivers nothing is retried, and every failed
// commit returns [token.ErrUnknownOutcome].
//
// See docs/fencing/sql.md for a guide. Runnable examples are in the nested module
// drivertest, which keeps database drivers out of this module.
package sqlfence
