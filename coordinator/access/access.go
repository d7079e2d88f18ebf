// Package access administers a cluster that several services share.
//
// Its unit is the name in a client's certificate. All processes with the same name have the same
// rights. Members, and clients with an admin certificate, may always do everything.
package access

import (
	"context"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// change commits ch, and waits until the reachable members enforce it. op is the name of the
// calling function.
func change(ctx context.Context, c *coordinator.Coordinator, op string, ch catalog.Change) error {
	return bridge.ChangeCatalog(ctx, c, op, ch)
}

// readRules returns the part of the cluster's rules that c may see.
func readRules(ctx context.Context, c *coordinator.Coordinator, op string) (policy.Rules, error) {
	result, err := bridge.ReadCatalog(ctx, c, op, protocol.AdminRequest{ReadAccess: true})
	return result.Access, err
}
