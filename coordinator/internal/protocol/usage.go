package protocol

import "github.com/palisade-go/palisade/statemachine"

// A tenant is a member, or all clients with the same name and role; see
// statemachine.Process.Tenant.

// MaxPageUsage is the length of a full AdminResult.Usage. It bounds the time for which the read
// holds the group's apply lock.
const MaxPageUsage = 256

// UsageRange selects a page of the tenants that have something in a group.
type UsageRange struct {
	Group statemachine.GroupID `cbor:"1,keyasint,omitzero"`
	After statemachine.Process `cbor:"2,keyasint,omitzero"` // see statemachine.Machine.Usage
}

// Connections counts what the clients of one tenant have open on one member.
type Connections struct {
	Tenant      statemachine.Process `cbor:"1,keyasint,omitzero"`
	Connections int                  `cbor:"2,keyasint,omitzero"`
	Watches     int                  `cbor:"3,keyasint,omitzero"`
}

// Usage is what the tenants use in a whole cluster.
type Usage struct {
	Groups      []statemachine.Usage // one for each tenant and group
	Connections []Connections        // one for each tenant and responding member
}
