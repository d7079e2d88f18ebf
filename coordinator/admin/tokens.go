package admin

import (
	"context"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/token"
)

// RaiseOptions configures [RaiseTokens].
type RaiseOptions struct {
	// Force allows a token that is more than a day ahead of the members' clocks. Until the clocks
	// reach it, tokens could repeat after a loss of data.
	Force bool
}

// RaiseTokens makes all later requests get tokens above the given one. Use it if guards reject new
// leases because their fences come from another cluster, such as the one before a recovery or
// rebuild. A raise cannot be undone. First check that only one lock key protects the resource. If
// no cluster issued the token, reset the fence instead.
//
// It ends no lease. Leases and waiting requests keep their lower tokens, so their
// holders must acquire again. It has no effect on a group whose counter is as high already.
//
// RaiseTokens blocks until every group has committed the change, or ctx is done. After an error,
// some groups may have been raised, and the call can be repeated. Errors:
//   - [coordinator.ErrInvalid]: above is zero or exceeds 2^52, or it needs opts.Force.
//   - [coordinator.ErrPermissionDenied]: c is a client without an admin certificate.
//   - [coordinator.ErrUnavailable]: a group did not respond.
func RaiseTokens(ctx context.Context, c *coordinator.Coordinator, above token.Token, opts RaiseOptions) error {
	return bridge.AdminOf(c).RaiseTokens(ctx, "RaiseTokens", protocol.TokenRaise{Counter: uint64(above), Force: opts.Force})
}
