package admin

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

func TestSumUsage(t *testing.T) {
	app := statemachine.Process{Client: "app"}
	admin := statemachine.Process{Client: "app", Admin: true}
	quota := statemachine.Limits{Sessions: 4, Bytes: 1000}
	got := sumUsage(protocol.Usage{
		Groups: []statemachine.Usage{
			{Tenant: statemachine.Process{Node: 1}, IdleSessions: 1, Quota: quota},
			{Tenant: statemachine.Process{Node: 2}, Sessions: 1, Delays: 1, Bytes: 100, Quota: quota},
			{Tenant: app, Sessions: 2, IdleSessions: 1, Leases: 3, Waiters: 4, Delays: 5, Bytes: 250, Quota: quota},
			{Tenant: app, Sessions: 1, IdleSessions: 1, Leases: 1, Waiters: 1, Delays: 1, Bytes: 750, Quota: quota},
			{Tenant: statemachine.Process{Client: "late"}, IdleSessions: 1}, // others have left it no quota
		},
		Connections: []protocol.Connections{
			{Tenant: admin, Connections: 1},
			{Tenant: app, Connections: 2, Watches: 3},
			{Tenant: app, Connections: 1, Watches: 1},
		},
	})
	require.Equal(t, []Usage{
		{
			Name: "app", Sessions: 3, IdleSessions: 2, Leases: 4, Waiters: 5, Delays: 6, Bytes: 1000,
			SessionShare: 0.5, ByteShare: 0.75, Connections: 3, Watches: 4,
		},
		{Name: "app", Admin: true, Connections: 1},
		{Name: "late", IdleSessions: 1, SessionShare: 1, ByteShare: 1},
		{Node: 2, Sessions: 1, Delays: 1, Bytes: 100, ByteShare: 0.1},
	}, got)
}
