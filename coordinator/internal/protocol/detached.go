package protocol

import (
	"crypto/sha256"
	"errors"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// DetachedOp is the type of a DetachedChange. The values are part of the protocol.
type DetachedOp uint8

// The changes of a detached lock.
const (
	DetachedCreate  DetachedOp = 1
	DetachedExtend  DetachedOp = 2
	DetachedRelease DetachedOp = 3
)

// HandleSecret proves the right to change one detached lock.
type HandleSecret [16]byte

// DetachedChange asks a member to commit a command for a detached lock. It is safe to repeat, and
// so needs no session.
type DetachedChange struct {
	Op       DetachedOp    `cbor:"1,keyasint,omitzero"`
	Key      string        `cbor:"2,keyasint,omitzero"`
	Token    token.Token   `cbor:"3,keyasint,omitzero"`
	Secret   HandleSecret  `cbor:"4,keyasint,omitzero"`
	Duration time.Duration `cbor:"5,keyasint,omitzero"` // zero for DetachedRelease
	// Lease and Owner are set for DetachedCreate. A member replaces Owner with that of the
	// connection.
	Lease statemachine.LeaseID `cbor:"6,keyasint,omitzero"`
	Owner statemachine.Owner   `cbor:"7,keyasint,omitzero"`
}

// Valid reports whether c is within the limits.
func (c DetachedChange) Valid() bool {
	hasDuration := (c.Op == DetachedCreate || c.Op == DetachedExtend) && statemachine.ValidDetachDuration(c.Duration)
	return len(c.Key) <= statemachine.MaxKeyBytes && (hasDuration || c.Op == DetachedRelease)
}

// Command returns the command for c, which must be valid.
func (c DetachedChange) Command() statemachine.Command {
	sum := sha256.Sum256(c.Secret[:])
	lock := statemachine.DetachedLock{Key: c.Key, Token: c.Token, Digest: statemachine.Digest(sum[:])}
	switch c.Op {
	case DetachedCreate:
		return statemachine.Detach{DetachedLock: lock, Lease: c.Lease, Owner: c.Owner, Duration: c.Duration}
	case DetachedExtend:
		return statemachine.ExtendDetached{DetachedLock: lock, Duration: c.Duration}
	}
	return statemachine.ReleaseDetached{DetachedLock: lock}
}

// Outcome returns nil if the command of c, which m has applied, took effect. It returns a
// *catalog.Error if the command was refused, and any other error if it must be repeated.
//
// m may have applied later entries too, so the sender of an extension or a release must first have
// read that the lock is detached. Otherwise an extension could be applied while the lease is only
// marked, and have no effect. If the lease then ended, Outcome would find a detached lock and
// report success.
//
// A release succeeds if the lock is gone, because this or an earlier attempt may have released it.
func (c DetachedChange) Outcome(m *statemachine.Machine) error {
	var refusal statemachine.Refusal
	switch command := c.Command().(type) {
	case statemachine.Detach:
		refusal = m.CheckDetach(command)
		if lease, _ := m.Lease(c.Lease); refusal == 0 && lease.Detachment.Remaining < c.Duration {
			return errors.New("the group has not granted the lease yet") // it came by local handoff
		}
	case statemachine.ExtendDetached:
		refusal = m.CheckExtend(command.DetachedLock)
	case statemachine.ReleaseDetached:
		refusal = m.CheckExtend(command.DetachedLock)
		if refusal == statemachine.RefusedAbsent {
			return nil
		}
	}
	return c.Refused(refusal)
}

// Refused returns the *catalog.Error for a refusal of c, or nil if that is zero.
func (c DetachedChange) Refused(refusal statemachine.Refusal) error {
	switch refusal {
	case 0:
		return nil
	case statemachine.RefusedAbsent:
		return catalog.ErrNotFound.Errorf("the lock with token %v has expired, was released or never existed: another process may hold the key", c.Token)
	case statemachine.RefusedRevoked:
		return catalog.ErrNotFound.Errorf("the lock with token %v was revoked: stop using it, and release it", c.Token)
	case statemachine.RefusedDigest:
		return catalog.ErrPermissionDenied.Errorf("the lock with token %v has another secret: use the handle that Detach returned for it", c.Token)
	case statemachine.RefusedQuota:
		return catalog.ErrLimitExceeded.Errorf("a detached lock would exceed the quota of this process: release some locks, or raise ClientLimits.MaxBytes")
	}
	return catalog.ErrInvalid.Errorf("the lease with token %v cannot be detached", c.Token)
}
