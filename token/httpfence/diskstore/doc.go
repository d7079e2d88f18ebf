// Package diskstore provides a durable [httpfence.Store] backed by Pebble.
//
// Only one process can open a directory at a time. Fences are never deleted. The
// store bounds the space per resource but not the number of resources; limit that
// with httpfence.Config.Resource.
//
// # Guarantees
//
//  1. Save is atomic, and durable when it returns nil.
//  2. A fence never decreases, except by [httpfence.Guard.ResetFence].
//  3. At most Config.MaxIdempotencyKeys keys are retained per resource. Activity
//     on one resource never evicts the keys of another.
//  4. A corrupt record returns [ErrCorrupt]. The store never guesses a fence,
//     which could accept a stale writer.
//
// # Disk errors
//
// The first failed write, flush or compaction is permanent, even if the cause was
// a full disk or a brief shortage of file descriptors. The process keeps running,
// and all calls return [ErrFailed].
//
// After fixing the cause, close and reopen the store or restart the program.
// Every successful Save is preserved.
//
// # Format
//
// The database holds a format record (magic "PALHTTPF" and a version) and the
// fences and records, each with a checksum. Package token/internal/fencetable
// documents the layout, and the files in testdata/golden pin it. The value of a
// record is as follows. Numbers in parentheses are lengths in bytes, and integers
// are big-endian.
//
//	value     fingerprint (32)  state (1)  payload
//
//	state 0   started (pending): no payload
//	state 1   completed: status (2)  header fields  trailer fields  body
//	state 2   completed, response not stored: status (2)
//	fields    count (4), then pairs sorted by name: length (4) name  length (4) value
package diskstore
