// Package pebblefence enforces fencing tokens on writes to a Pebble database.
//
// A [Guard] reserves a key prefix. Under it, the guard stores each resource's
// fence (the highest accepted token) and the receipts of its recent idempotency
// keys. [Guard.Do] locks the resource, checks the token, and commits the
// application's writes, the fence and the receipt in one synced batch.
//
// Always protect a resource with the same lock key, because tokens of different
// keys are not comparable.
//
// # Guarantees
//
//  1. A fence is never deleted, and only [Guard.ResetFence] lowers it.
//  2. The data, fence and receipt of a write are committed atomically and are
//     durable before Do returns nil.
//  3. If a write function fails, panics or calls runtime.Goexit, nothing is
//     written and the write can be retried.
//  4. While an idempotency key is retained, its write takes effect once. Every
//     retry gets the original receipt, regardless of its token.
//  5. The newest Config.MaxIdempotencyKeys keys of each resource are retained,
//     regardless of age. After the limit is lowered, each write with a new key
//     evicts up to 1000 old ones.
//  6. A write function cannot modify keys under the prefix.
//
// # Limitations
//
// Writes that bypass the guard are not fenced. Reads that bypass it can see a
// commit that is not yet durable.
//
// Create one Guard per database and prefix; see [New]. Guards with overlapping
// prefixes corrupt each other's records.
//
// The application owns the database. All guard calls must return before DB.Close,
// and later calls return pebble.ErrClosed.
//
// Restoring a backup restores old fences, which may admit a stale holder. Stop all
// writers during a restore, and have each holder call [Guard.Accept] afterward.
//
// # Disk errors
//
// If Pebble cannot write its log, it calls the database's Logger.Fatalf, which by
// default exits the process. If Fatalf panics, the panic propagates through Do.
// If it returns, Do returns token.ErrUnknownOutcome, as do concurrent commits. In
// both cases later calls return [ErrFailed], because Pebble may now serve data
// that is not on disk.
//
// To recover, restart the process and retry with the same idempotency key. A
// restart is needed because Pebble may have panicked while holding a lock, which
// blocks all other writes and DB.Close. Guard calls block too if the application
// recovered such a panic from an unguarded write.
//
// If Pebble cannot flush its memtables, writes stall until it can.
//
// # Format
//
// Under the prefix, the guard stores a format record (magic "PALFENCE" and a
// version), the random ID of the most recently created Guard, and the fences and
// receipts, each with a checksum. Checksums exclude the prefix, so the keys can be
// copied to another one. Package token/internal/fencetable documents the layout,
// and the files in testdata/golden pin it.
package pebblefence
