package statemachine

// This file states how tenants divide a limit. The state machine applies the rule to
// sessions and bytes, and each member to its connections and watches.
//
// The rule affects the outcomes of log entries, so changing it requires a new machine version.

// reserveDivisor sets the part of a limit that remains for admins whatever ordinary clients use.
const reserveDivisor = 16

// OtherTenants is how much of a limit all tenants but one use.
type OtherTenants struct {
	Ordinary uint64 // the tenants that are not admins
	Admins   uint64
}

// TenantQuota returns how much of limit a tenant may use. That is half of what the others have
// left.
//
// A fixed quota would have to be small to leave room for an unknown number of tenants. With this
// rule a single one gets half, and a faulty one always leaves as much as it takes.
//
// Each further faulty tenant halves the rest, though, so enough of them leave nothing. An operator
// must still be able to connect and lock, so ordinary clients cannot reduce what admins have left
// below a reserve. The reserve is not set aside in advance, because in a cluster without TLS every
// client is an admin.
func TenantQuota(limit uint64, others OtherTenants, admin bool) uint64 {
	if admin {
		reserve := divideUp(limit, reserveDivisor)
		others.Ordinary = min(others.Ordinary, limit-reserve)
	}
	left := limit - min(limit, others.Ordinary+others.Admins)
	// Round up, so that the last unit can be used.
	return divideUp(left, 2)
}

func divideUp(n, by uint64) uint64 { return n/by + min(1, n%by) }
