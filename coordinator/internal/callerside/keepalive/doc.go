// Package keepalive decides when a session must be renewed and when its leases
// stop being valid. A lease may have a max hold, which is the time after which it
// ends even if it is renewed.
//
// Let firstSend(b) be the local time just before batch b was first proposed. A
// lease is valid until the earlier of:
//
//	firstSend(last batch seen applied)     + 0.9*TTL
//	firstSend(last batch before the grant) + 0.9*MaxHold (if set)
//
// This is safe because a leader proposes an expiry no sooner than TTL after
// applying the batch, and it cannot apply a batch before it is sent. If clock
// rates are within 5% of real time, 0.9*TTL on a slow clock lasts at most
// 0.9/0.95 = 0.947 TTL, while TTL on a fast clock lasts at least 1/1.05 = 0.952
// TTL. Measuring from a retry or from the reply would be unsafe, because the
// first attempt may be the one that was applied.
//
// A renewal is due every quarter of the shortest TTL or max hold in use. All
// leases share one renewal time, so the cost of a renewal does not depend on
// their number.
//
// A member may hold back a renewal for 0.01*TTL, so that many share a disk sync. That
// is as safe as any delay in the network. A lease must also survive 0.5*TTL without a
// leader. If that outage begins just before the renewal is proposed, it ends
// 0.25 + 0.01 + 0.5 = 0.76 TTL after the previous renewal, which leaves 0.14*TTL.
//
// The package uses no clock, goroutines or channels. A Tracker is not safe for
// concurrent use.
package keepalive
