package coordinator

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

func TestQuotaError(t *testing.T) {
	const sessions, bytes = statemachine.ResourceSessions, statemachine.ResourceBytes
	const askAdmin = ": ask an administrator to check `palisadectl client list`, or to raise the members' "
	app := statemachine.Process{Client: "app"}
	for want, q := range map[string]*statemachine.QuotaExceeded{
		"client app uses 50 of its quota of 50 sessions in this group: lock from fewer processes at a time, or raise the members' ClientLimits.MaxSessions": {
			Resource: sessions, Tenant: app, Used: 50, Quota: 50, Limit: 100,
		},
		// The request alone exceeds the quota.
		"client app uses 0 of its quota of 500 bytes in this group: release leases, use shorter minimum holds, or raise the members' ClientLimits.MaxBytes": {
			Resource: bytes, Tenant: app, Quota: 500, Limit: 1000,
		},
		"this member uses 400 of its quota of 500 bytes of minimum holds and lock-delays in this group: use shorter minimum holds, or raise the members' ClientLimits.MaxBytes": {
			Resource: bytes, Tenant: statemachine.Process{Node: 2}, Used: 400, Quota: 500, Limit: 1000,
		},
		"client faulty uses 500 of the group's 1000 bytes, which leaves a quota of 250 for client app" + askAdmin + "ClientLimits.MaxBytes": {
			Resource: bytes, Tenant: app, Quota: 250, Limit: 1000, Largest: statemachine.Process{Client: "faulty"}, LargestUsed: 500,
		},
		"another client uses 500 of the group's 1000 bytes, which leaves a quota of 250 for client app" + askAdmin + "ClientLimits.MaxBytes": {
			Resource: bytes, Tenant: app, Quota: 250, Limit: 1000, LargestUsed: 500,
		},
		// Each of 99 other names has one session.
		"other clients use most of the group's 100 sessions, which leaves a quota of 1 for client app" + askAdmin + "ClientLimits.MaxSessions": {
			Resource: sessions, Tenant: app, Used: 1, Quota: 1, Limit: 100,
		},
	} {
		err := quotaError(q)
		require.ErrorIs(t, err, ErrLimitExceeded)
		require.EqualError(t, err, "limit exceeded: "+want)
	}

	err := quotaError(nil)
	require.ErrorIs(t, err, ErrLimitExceeded)
	require.EqualError(t, err, "limit exceeded by this process: it uses 4096 distinct TTLs in this group: round computed TTLs")
}
