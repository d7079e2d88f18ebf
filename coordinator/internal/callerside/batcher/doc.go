// Package batcher groups a session's commands into numbered batches and retains
// each batch until it is settled, that is, until the Raft log shows its outcome.
//
// Batch numbers increase by one and are never reused within a session. A
// retry sends the same bytes under the same number, so a batch takes effect at
// most once. Once batch n is applied, the state machine ignores all lower
// numbers. Inflight batches below n have then been overtaken, and the caller
// decides which of their commands to resubmit.
//
// Acquire commands are sent after all other pending
// commands. A resubmitted release therefore still precedes the session's unsent
// requests for the same key.
//
// The package uses no clock, goroutines or channels. A Batcher is not safe for
// concurrent use.
package batcher
