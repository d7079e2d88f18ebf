package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

func (c *cli) clientCommand() *cobra.Command {
	return parentCommand("client", "Show clients by the name in their certificates", c.clientListCommand())
}

func (c *cli) clientListCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "Show what each tenant uses",
		Long: `Show what each tenant uses in all groups and on all reachable members. Members
that have locks of their own are listed last.

A process has a session in each group that it uses. SESSIONS counts those with leases
or waiters, and IDLE the others. DELAYS counts detached locks, and the minimum holds and
lock-delays that have outlasted their leases.

The percentages are the used parts of the tenant's quotas, in the group where they are
highest. At 100%, the tenant's requests are refused.

The command needs an admin certificate, and a quorum in every group.`,
		Example: "  palisadectl client list -o json | jq -r '.[] | select(.byte_share > 0.8) | .name'",
		Args:    exactArgs(0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			return c.withQuorum(cmd.Context(), allGroups, func(ctx context.Context, client *coordinator.Coordinator) error {
				return c.listClients(ctx, client)
			})
		},
	}
}

// usageView is admin.Usage with the names of the JSON output.
type usageView struct {
	Name         string             `json:"name,omitzero"`
	Admin        bool               `json:"admin"`
	Node         coordinator.NodeID `json:"node,omitzero"`
	Sessions     int                `json:"sessions"`
	IdleSessions int                `json:"idle_sessions"`
	Leases       int                `json:"leases"`
	Waiters      int                `json:"waiters"`
	Delays       int                `json:"delays"`
	Bytes        int64              `json:"bytes"`
	SessionShare float64            `json:"session_share"`
	ByteShare    float64            `json:"byte_share"`
	Connections  int                `json:"connections"`
	Watches      int                `json:"watches"`
}

func (c *cli) listClients(ctx context.Context, client *coordinator.Coordinator) error {
	usage, err := retry(ctx, c, func(ctx context.Context) ([]admin.Usage, error) { return admin.Clients(ctx, client) })
	if err != nil {
		return err
	}
	info, err := retry(ctx, c, describer(client))
	if err != nil {
		return err
	}
	views := []usageView{}
	for _, u := range usage {
		views = append(views, usageView(u))
	}
	return c.print(views, func(t table) {
		t.row("NAME", "ROLE", "SESSIONS", "IDLE", "LEASES", "WAITERS", "DELAYS", "BYTES", "CONNECTIONS", "WATCHES")
		for _, v := range views {
			sessions := withShare(int64(v.Sessions), v.SessionShare)
			bytes := withShare(v.Bytes, v.ByteShare)
			if v.Node != 0 {
				name := info.Label(v.Node)
				if name == fmt.Sprint(v.Node) {
					name = "(former member)" // its minimum holds outlast it, but its name does not
				}
				t.row(name, "member", v.Sessions, v.IdleSessions, v.Leases, v.Waiters, v.Delays, bytes, "", "")
				continue
			}
			t.row(v.Name, v.role(), sessions, v.IdleSessions, v.Leases, v.Waiters, v.Delays, bytes, v.Connections, v.Watches)
		}
	})
}

// role returns the ROLE column of a client.
func (v usageView) role() string {
	if v.Admin {
		return "admin"
	}
	return "client"
}

// withShare formats a use and the part of its quota that it is.
func withShare(used int64, share float64) string { return fmt.Sprintf("%d (%.0f%%)", used, 100*share) }
