// Package objectfence checks fencing tokens in object stores that support
// conditional writes.
//
// Each resource consists of immutable version objects and one small pointer
// object. The pointer names the current version and holds the fence and recent
// receipts. [Guard.Do] uploads a new version, then replaces the pointer with a
// compare-and-swap on its ETag. That swap commits the content, the fence and the
// receipt atomically. A writer that loses the race starts over.
//
// [Guard.Do] and [Guard.Current] hold the content in memory. [Guard.Put] and
// [Guard.Open] stream content of any size.
//
// The module [github.com/palisade-go/palisade/token/objectfence/s3store] keeps objects in S3.
// Other backends implement [Store].
//
// Reads verify the size and SHA-256 hash of each version. If the response to a
// swap is lost, the guard looks for the swap's ID in the pointer. It returns
// [token.ErrUnknownOutcome] if that does not settle the outcome.
//
// # Limitations
//
// Old versions accumulate until [Guard.DeleteUnreferenced] is called, and receipts until
// [Guard.PruneReceiptsOf] is. Fences are not pruned: each resource keeps one pointer beside its
// current version. The pointer holds at most [Config.MaxIdempotencyKeys] receipts and 32 swap IDs.
//
// A guard refuses to write to a store that fails [Check]. It cannot detect a server that ignores
// conditions only at times, or reads that are served from a stale cache.
//
// Deleting a pointer or restoring it from a backup lowers its fence. Stop all writers during a
// restore, and have each holder call [Guard.Accept] afterward. Delete the receipt objects that the
// backup lacks. If the backup was taken during writes, also delete those that were archived at or
// after the time that [Guard.Receipt] names in its [ErrCorrupt]. Until then, a keyed write returns
// ErrCorrupt unless its receipt is in the pointer. The guard can miss the restore, and skip writes
// that it has undone, in three cases:
//
//   - Receipts that were archived after the backup have been pruned.
//   - The first keyed write finds no receipt for its key, and either the backup has no receipts, or
//     its newest one was archived by version 0.2.0.
//   - Version 0.2.0 archived the backup's newest receipt, and [Guard.ResetFence] was called after
//     the backup.
//
// Older versions can leave a store that looks restored: 0.1.0 if it repeats a write whose receipt
// is archived, and 0.2.0 if a swap fails while MaxIdempotencyKeys is 1 and the writers' clocks
// differ. In that case, delete only the receipt object of the pointer's last operation.
//
// # Format
//
// Objects are named as follows, where H is the hex SHA-256 hash of the resource
// name:
//
//	H.pointer                the pointer
//	H.version.TOKEN.ID       a version; TOKEN is 16 hex digits, ID is 32 random hex digits
//	H.version.TOKEN.ID.BASE  a version written by Put; ID is also the ID of its swap, and
//	                         BASE is the last swap before the upload, or "none"
//	receipt.H.K              a receipt that has left the pointer; K is the hex SHA-256
//	                         hash of the idempotency key
//	check.ID                 written and removed by Check
//
// The pointer is JSON as written by encoding/json with two-space indentation, no
// HTML escaping and a final newline. The guard rejects any other encoding.
//
//	format      1
//	resource    the resource name
//	token       the fence, as a decimal string
//	version     name, bytes and sha256; omitted before the first write
//	operations  id, token and base64 value, oldest first; omitted if empty
//	moves       the IDs of the last 32 swaps, oldest first
//
// A receipt object is JSON with the fields of an operation, the format 1, and in "archived" the
// time at which it left the pointer (RFC 3339). The optional field "followed" is true if the
// pointer already held a later receipt.
package objectfence
