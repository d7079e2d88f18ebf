// Package token defines fencing tokens and an in-memory guard that checks them.
//
// Every lock grant carries a token. A paused process can resume after its lease
// has expired and still try to write, and no lock service can prevent that. The
// protected resource can: it remembers the highest token it has accepted, called
// its fence, and rejects writes with a lower token. A guard is the code that
// performs this check.
//
// [Guard] protects state within one process. The subpackages sqlfence,
// httpfence and objectfence protect durable state. Packages sqlfence and objectfence also
// deduplicate retries by [IdempotencyKey].
//
// Guards take a [Lease], whose keys name the resources. A caller that has only a token passes a
// [Write] instead.
//
// # Values
//
// A token is an integer from 1 to 2^53-1, so it fits a signed BIGINT column and a float64.
//
// It is the value of a counter that increases with every request that a Raft group accepts. Before
// each request, the counter also skips ahead to the number of microseconds since 2026; see [At]. A
// cluster that has lost its data therefore does not repeat tokens, and all groups and clusters
// issue similar tokens at the same time. Even a first token has 14 or more digits, and does not fit
// in 32 bits.
//
// A request gets its token when it joins the key's queue. A lease that was granted after waiting
// for an hour thus has a token that is an hour old.
//
// # Encodings
//
//	encoding  representation                    also accepted
//	text      decimal, without leading zeros
//	JSON      the text as a string              the same digits as a number
//	binary    8 bytes, big-endian
//	SQL       int64                             uint64, or the text
//
// Decoders reject all other input and leave their receiver unchanged on error.
// The zero token can be encoded and decoded, but [Parse] rejects it.
//
// # Rules
//
//  1. Zero means "no token". It is never issued, and guards reject it.
//  2. The tokens of a lock key increase with every grant. Compare them with <.
//  3. Tokens of different lock keys are not comparable, so a resource must always
//     be protected by the same lock key.
//  4. A lease keeps its token across renewals and leader changes, so guards
//     accept a token equal to the fence.
//  5. The check and the write must be atomic. Otherwise a writer could pause
//     between them.
//  6. A failed write still raises the fence, because it may have been partly
//     applied. Transactional guards roll back both instead.
//  7. Guards look up the idempotency key before they check the token. If the
//     operation was already applied, they report success, even for a stale token.
//     [ErrStale] would wrongly imply that it was not applied. If the key belongs to
//     another operation, and they can tell, they return [ErrIdempotencyKeyReused], also for a
//     stale token.
//  8. A replayed operation raises the fence like any other write.
//  9. A holder that reads before it writes must raise the fence before reading.
//     Otherwise the previous holder can still write after the read.
//  10. Counters never wrap. Overflow returns [ErrExhausted].
//  11. A read under a shared lease is checked against the fence, atomically with
//     the read, and does not raise it. Concurrent readers have different tokens
//     and would otherwise reject each other. For the same reason, the tokens of
//     shared leases and semaphores must not be used to write. Guards also refuse a
//     write under a set with a shared key, because that key would not fence it.
//  12. A guard cannot tell whether a token was issued. One that is too high makes
//     the tokens of all holders stale, until a [Reset] repairs the fence.
//  13. A guard may prune a fence only after it has raised its floor to at least that
//     fence, as durably as the fence was stored. A resource without a fence is checked
//     against the floor, so a stale token stays stale. Clocks only choose what to prune.
//     A guard keeps a fence that is in use, whose holder the floor might reject, and one
//     that is too high for its age (see [At]), which as the floor would reject new leases.
package token
