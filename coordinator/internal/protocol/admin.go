package protocol

import (
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
)

// AdminRequest is the argument of Reader.Admin. At most one of Change, Revoke, Detached, Raise and
// the Read fields is set. If none is, the request asks for a description of the cluster, which is
// AdminResult.Status.
type AdminRequest struct {
	// Change is a change to commit to the catalog.
	Change catalog.Change `cbor:"1,keyasint,omitzero"`
	// Revoke is a revocation to commit. It needs a replica of the key's group.
	Revoke *statemachine.Revoke `cbor:"2,keyasint,omitzero"`
	// Detached is a change of a detached lock. It needs a replica of the key's group, but no admin
	// certificate.
	Detached *DetachedChange `cbor:"9,keyasint,omitzero"`
	// Raise raises the token counter of a group. It needs a replica of that group.
	Raise *TokenRaise `cbor:"8,keyasint,omitzero"`
	// ReadUsage asks for AdminResult.Usage. It needs a replica and a quorum of its group.
	ReadUsage *UsageRange `cbor:"5,keyasint,omitzero"`
	// ReadConnections asks for AdminResult.Connections. Any member can answer.
	ReadConnections bool `cbor:"6,keyasint,omitzero"`

	// Stale makes the member describe its own copy of the catalog. Otherwise it needs a
	// replica and a quorum of catalog.StorageGroup.
	Stale bool `cbor:"3,keyasint,omitzero"`
}

// TokenRaise asks a group to give all later requests tokens above Counter; see admin.RaiseTokens.
type TokenRaise struct {
	Group   statemachine.GroupID `cbor:"1,keyasint,omitzero"`
	Counter uint64               `cbor:"2,keyasint,omitzero"`
	Force   bool                 `cbor:"3,keyasint,omitzero"`
	By      string               `cbor:"4,keyasint,omitzero"` // the authenticated requester
}

// Check returns a *catalog.Error if no group would accept r.
func (r TokenRaise) Check() error {
	if r.Counter < 1 || r.Counter > statemachine.MaxRaiseCounter {
		return catalog.ErrInvalid.Errorf("the token is %d: must be 1 to %d; a higher fence must be reset", r.Counter, statemachine.MaxRaiseCounter)
	}
	return nil
}

// AdminResult is the result of Reader.Admin. It has either Refused, or the field that the request
// asks for. It is zero after a change or a revocation.
type AdminResult struct {
	Status      catalog.Status       `cbor:"1,keyasint,omitzero"`
	Refused     *catalog.Error       `cbor:"2,keyasint,omitzero"`
	Usage       []statemachine.Usage `cbor:"3,keyasint,omitzero"` // at most MaxPageUsage
	Connections []Connections        `cbor:"4,keyasint,omitzero"`
}
