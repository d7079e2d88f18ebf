package bridge

import (
	"time"
)

// Time limits for the steps of Coordinator.Close, from which member.Config.MaxCloseDuration
// is derived.
const (
	// DrainTimeout is the time for the holders to release their leases.
	DrainTimeout = time.Second
	// HandoverElections is the time for a spare to replace a member, in election timeouts.
	HandoverElections = 10
	// CloseSessionElections is the time for closing the sessions, and ResignElections the time for
	// transferring leadership. Both are in election timeouts.
	CloseSessionElections = 2
	ResignElections       = 1
	// FlushTimeout is the time for the observers and the log handler to empty their queues.
	FlushTimeout = time.Second
	// storageStopTimeout is the time for stopping the replicas and closing their storage.
	storageStopTimeout = 28 * time.Second
)

// ResignTimeout returns the time for transferring leadership, given the configured and the
// effective election timeout.
//
// Among starved members, a transfer takes about two effective election timeouts, and the third is a
// margin. With a fixed limit, the leader would start a transfer, drop proposals for seconds, and
// exit before the end. The group would still need an election, and so would stop for longer than
// after a crash. The additional time is taken from storageStopTimeout.
func ResignTimeout(configured, effective time.Duration) time.Duration {
	const (
		extensionFactor = 3
		leftForStorage  = 10 * time.Second
		maxExtension    = storageStopTimeout - leftForStorage
	)
	return ResignElections*configured + min(extensionFactor*(effective-configured), maxExtension)
}

// StopTimeout returns how long Close waits for closing the sessions, transferring leadership and
// stopping the storage, together.
func StopTimeout(election time.Duration) time.Duration {
	return (CloseSessionElections+ResignElections)*election + storageStopTimeout
}
