package admin

import (
	"context"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// Evict shuts all clients with the given name out of the cluster, until [Readmit] is called. Only
// members and clients with an admin certificate may call it. Neither can be evicted: an admin with the
// same name is not affected. With transport.Insecure, every client is an admin.
//
// The members close the tenant's connections and refuse new ones, also after a restart or a recovery.
// Its minimum holds, lock-delays and detached locks end. Its leases and waiters are revoked. A holder may still be
// working, so each keeps its keys until one TTL after its last renewal, and then leaves no delay.
//
// In an evicted process, leases and waiting calls end with an error that matches both
// [coordinator.ErrRevoked] and [coordinator.ErrPermissionDenied]. Later calls fail with
// ErrPermissionDenied within about 2 seconds, which is how often the process asks a member again.
//
// The tenant need not be in use, so Evict cannot detect a mistyped name. Look it up with [Clients].
//
// Evict blocks until every reachable member refuses the tenant, and every group has revoked its requests
// and ended its delays. It does not wait for the TTLs. If ctx is done first, the error wraps
// [coordinator.ErrUnavailable]. If its outcome is [coordinator.OutcomeApplied], the eviction is
// stored, and the cluster completes it by itself. It is always safe to call Evict again.
//
// After the following errors, nothing has changed:
//   - [coordinator.ErrInvalid]: no certificate can have the name, or 256 tenants are evicted already.
//   - [coordinator.ErrPermissionDenied]: the caller is a client without an admin certificate.
func Evict(ctx context.Context, c *coordinator.Coordinator, name string) error {
	return changeEvictions(ctx, c, "Evict", catalog.Change{Op: catalog.OpEvict, Client: name})
}

// Readmit lets an evicted tenant use the cluster again, under the same policy as before. Its running
// processes reconnect by themselves. What [Evict] has revoked stays revoked, so they may have to wait
// for their own former leases to expire.
//
// Readmit blocks and fails like Evict. It also returns [coordinator.ErrNotFound] if the tenant is
// not evicted.
func Readmit(ctx context.Context, c *coordinator.Coordinator, name string) error {
	return changeEvictions(ctx, c, "Readmit", catalog.Change{Op: catalog.OpReadmit, Client: name})
}

func changeEvictions(ctx context.Context, c *coordinator.Coordinator, op string, ch catalog.Change) error {
	if err := bridge.Of(c).ChangeCatalog(ctx, op, ch); err != nil {
		return err
	}
	return bridge.Of(c).WaitEvictions(ctx, op)
}
