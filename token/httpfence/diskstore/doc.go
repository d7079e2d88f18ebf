// Package diskstore provides a durable [httpfence.Store] backed by Pebble.
//
// Only one process can open a directory at a time. Fences are never deleted. The
// store bounds the space per resource but not the number of resources; limit that
// with httpfence.Config.Resource.
//
// # Guarantees
//
//  1. Save is atomic, and durable when it returns nil.
//  2. A fence never decreases.
//  3. At most Config.MaxIdempotencyKeys keys are retained per resource. Activity
//     on one resource never evicts the keys of another.
//  4. A corrupt record returns [ErrCorrupt]. The store never guesses a fence,
//     which could admit a stale writer.
//
// # Disk errors
//
// The first failed write, flush or compaction is permanent, even if the cause was
// a full disk or a brief shortage of file descriptors. The process keeps running,
// and all calls return [ErrFailed].
//
// After fixing the cause, close and reopen the store or restart the program.
// Every successful Save is preserved. A failed store or a failed Open can leak
// Pebble's memory until the process exits, so back off between attempts.
//
// # Format
//
// Numbers in parentheses are lengths in bytes. Integers are big-endian. Checksums
// are the CRC-32C of the key and value.
//
//	key                                       value
//	00                                        "PALHTTPF" version (2)
//	01 resource                               fence
//	02 length (2) resource idempotency-key    record
//	03 length (2) resource seq (8)            idempotency-key
//
//	fence     highest (8)  first (8)  next (8)  checksum (4)
//	record    seq (8)  token (8)  fingerprint (32)  state (1)  payload  checksum (4)
//
//	state 0   started (pending): no payload
//	state 1   completed: status (2)  header fields  trailer fields  body
//	state 2   completed, response not stored: status (2)
//	fields    count (4), then pairs sorted by name: length (4) name  length (4) value
//
// A resource's records are numbered from 1 in creation order. Those in [first,
// next) are retained unless individually deleted. Deleting the newest record
// frees its sequence number. A record and its 03 index entry are always written
// and deleted together.
package diskstore
