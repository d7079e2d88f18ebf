// Package fair divides the capacity of a member among tenants. A tenant can open any
// number of connections and send any number of requests on each, so nothing here counts by
// connection or by request.
//
// There is one type for each kind of resource:
//
//   - A [Semaphore] is for slots that are held briefly. Tenants take turns.
//   - A [Quota] is for things that are held for as long as a client likes, such as connections.
//     Waiting would not help, so a tenant that has its share is refused.
//
// [Budget] does the same for memory.
package fair

import (
	"fmt"

	"github.com/palisade-go/palisade/statemachine"
)

// Tenant identifies the processes that share one part of the capacity. The zero Tenant stands for
// all nodes that are not members, because a member certificate is valid for any node ID.
type Tenant struct {
	Client string              // the name in the certificate of a client or an admin
	Admin  bool                // an admin does not share with a client of the same name
	Member statemachine.NodeID // set instead of Client for a member
}

// TenantOf returns the tenant of a client, an admin or a member.
func TenantOf(p statemachine.Process) Tenant {
	return Tenant{Client: p.Client, Admin: p.Admin, Member: p.Node}
}

// String returns a description such as `client "billing"`. Different tenants have different ones.
func (n Tenant) String() string {
	switch {
	case n.Member != 0:
		return fmt.Sprint("node ", n.Member)
	case n.Admin:
		return fmt.Sprintf("admin %q", n.Client)
	case n.Client != "":
		return fmt.Sprintf("client %q", n.Client)
	}
	return "other nodes"
}
