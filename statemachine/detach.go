package statemachine

import (
	"time"

	"github.com/palisade-go/palisade/token"
)

// Digest is a hash of the secret of a detached lock. The log and the state never have the secret
// itself.
type Digest [16]byte

// DetachedLock identifies a detached lock: a delay that anyone with its secret can extend or
// release.
type DetachedLock struct {
	Key    string
	Token  token.Token
	Digest Digest
}

// Detachment is the state of a detached lock, or of a lease that is about to become one. It is zero
// for any other request.
type Detachment struct {
	Digest Digest
	// Remaining is at least the time for which the key must stay locked.
	Remaining time.Duration
	// Extensions counts the ExtendDetached commands so far; see AdvanceTimer.
	Extensions uint64
}

// Detach marks a lease, so that it leaves a detached lock of at least Duration. Like a lock-delay,
// the mark applies unless the lease ends by Cancel or by a Release that is not abandoned. Once the
// holder learns that Detach has committed, it abandons the lease. If it never learns the outcome,
// it still has the lease, and an ordinary Release frees the key either way.
//
// Detach is a no-op for a waiter, and if [Machine.CheckDetach] refuses it.
type Detach struct {
	DetachedLock
	Lease    LeaseID
	Owner    Owner // of the lease's session
	Duration time.Duration
}

// ExtendDetached makes a detached lock last for at least Duration from now. It never shortens the
// lock, so a copy that arrives late is safe. It is a no-op if [Machine.CheckExtend] refuses the
// lock.
type ExtendDetached struct {
	DetachedLock
	Duration time.Duration
}

// ReleaseDetached ends a detached lock, even a revoked one, and skips its lock-delay. Its minimum
// hold still applies.
type ReleaseDetached struct{ DetachedLock }

func (Detach) command()          {}
func (ExtendDetached) command()  {}
func (ReleaseDetached) command() {}

// Refusal is the reason that a command for a detached lock has no effect. Zero means none.
type Refusal uint8

// The refusals. The values are not persisted.
const (
	RefusedAbsent  Refusal = iota + 1 // there is no such lease or detached lock
	RefusedDigest                     // it has another digest
	RefusedRevoked                    // the lease was revoked
	RefusedInvalid                    // the duration is out of range, or the lease has several keys or a max hold
	RefusedQuota                      // the detached lock would exceed the tenant's quota
)

// ValidDetachDuration reports whether a detached lock may be given the duration d.
func ValidDetachDuration(d time.Duration) bool { return d > 0 && d <= MaxMinHold }

// CheckDetach returns the reason for which c would have no effect now, or zero.
func (m *Machine) CheckDetach(c Detach) Refusal {
	r := m.find(c.Lease)
	if r == nil || r.bucket.session.Owner != c.Owner || r.claims()[0].name != c.Key || token.Token(r.ticket) != c.Token {
		return RefusedAbsent
	}
	s := r.bucket.session
	// The quota of a client includes the lease already; see checkAcquireQuotas.
	added := r.size() - s.chargedBytes(r.size())
	if !r.hasDelay() {
		added += timerBytes
	}
	needsQuota := added > 0 && s.MaxBytes != 0 && !r.hasDetachment()
	switch {
	case !ValidDetachDuration(c.Duration), len(r.claims()) > 1, r.options().maxHold != 0:
		return RefusedInvalid
	case r.hasDetachment() && r.ext().detachment.Digest != c.Digest:
		return RefusedDigest
	case r.ext().revoked != nil:
		return RefusedRevoked
	case needsQuota && m.checkQuota(s.Process, ResourceBytes, s.account.used[ResourceBytes], added, s.MaxBytes) != nil:
		return RefusedQuota
	}
	return 0
}

// CheckExtend returns the reason for which the lock cannot be extended now, or zero.
func (m *Machine) CheckExtend(lock DetachedLock) Refusal {
	_, refusal := m.findDetached(lock)
	return refusal
}

// findDetached is like CheckExtend. It also returns the lock if that has the right digest.
func (m *Machine) findDetached(lock DetachedLock) (*request, Refusal) {
	r, ok := m.delays.get(lock.Token)
	switch {
	case !ok || !r.hasDetachment() || r.claims()[0].name != lock.Key:
		return nil, RefusedAbsent
	case r.ext().detachment.Digest != lock.Digest:
		return nil, RefusedDigest
	case r.ext().revoked != nil:
		// An administrator revoked the lease after it was marked, and before it ended. If the
		// holder could extend the resulting lock, it could keep the key forever despite the
		// revocation.
		return r, RefusedRevoked
	}
	return r, 0
}

func (r *request) hasDetachment() bool { return r.ext().detachment.Remaining > 0 }

func (m *Machine) detach(c Detach) {
	if r := m.find(c.Lease); m.CheckDetach(c) == 0 && r.phase == held {
		oldSize := r.size()
		d := &r.mutableExt().detachment
		d.Digest = c.Digest
		d.Remaining = max(d.Remaining, c.Duration) // c may be a late copy from an earlier call
		r.recharge(oldSize)
	}
}

func (m *Machine) extendDetached(c ExtendDetached) {
	r, refusal := m.findDetached(c.DetachedLock)
	if refusal != 0 || !ValidDetachDuration(c.Duration) {
		return
	}
	d := &r.mutableExt().detachment
	d.Extensions++
	d.Remaining = max(d.Remaining, c.Duration)
	m.emit(TimerStarted{m.timerOf(r, TimerDetached), c.Duration, d.Extensions})
}

func (m *Machine) releaseDetached(c ReleaseDetached) {
	if r, _ := m.findDetached(c.DetachedLock); r != nil {
		r.mutableExt().LockDelay = 0
		m.endDelay(r, TimerDetached)
	}
}
