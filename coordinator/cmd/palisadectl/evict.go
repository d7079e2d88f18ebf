package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

func (c *cli) evictCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "evict NAME",
		Short: "Shut a tenant out and revoke its locks",
		Long: `Evict all clients whose certificates have NAME, which 'client list' shows. The
members close their connections and refuse new ones until 'client readmit'.

Their minimum holds, lock-delays and detached locks end. Their leases and waiters are
revoked. A holder may still be working, so its keys stay locked for up to one TTL.

If the command times out or is interrupted after the eviction was stored, the
cluster completes it by itself. It is safe to repeat the command.

The command needs an admin certificate. Members and admins cannot be evicted.`,
		Example: "  palisadectl client evict billing",
		Args:    exactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.withQuorum(cmd.Context(), catalogGroup, func(ctx context.Context, client *coordinator.Coordinator) error {
				return c.evict(ctx, client, args[0])
			})
		},
	}
}

func (c *cli) evict(ctx context.Context, client *coordinator.Coordinator, name string) error {
	warning := c.checkName(ctx, client, name)
	_, err := retry(ctx, c, func(ctx context.Context) (struct{}, error) { return struct{}{}, admin.Evict(ctx, client, name) })
	if err != nil {
		return err
	}
	if warning != "" {
		c.logf("warning: %s; if the name is wrong, undo this with 'client readmit'", warning)
	}
	return c.print(map[string]string{"evicted": name}, func(t table) {
		t.row(fmt.Sprintf("Evicted %q. Its delays have ended, and its leases and waiters end within one TTL.", name))
	})
}

// nameCheckTimeout is how long checkName may delay an eviction.
const nameCheckTimeout = 2 * time.Second

// checkName returns a warning if no client that can be evicted has the name. That is no error,
// because a client that keeps crashing may be absent at this moment. If the cluster does not answer
// in time, checkName returns "": it may be overloaded by the very client that is to be evicted.
func (c *cli) checkName(ctx context.Context, client *coordinator.Coordinator, name string) string {
	ctx, cancel := context.WithTimeout(ctx, min(nameCheckTimeout, c.timeout))
	defer cancel()
	usage, err := admin.Clients(ctx, client)
	exists := func(operator bool) bool {
		return slices.ContainsFunc(usage, func(u admin.Usage) bool { return u.Name == name && u.Admin == operator })
	}
	switch {
	case err != nil || exists(false):
		return ""
	case exists(true):
		return fmt.Sprintf("only admins have the name %q, and they are not affected", name)
	}
	return fmt.Sprintf("no client named %q was using the cluster", name)
}

func (c *cli) readmitCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "readmit NAME",
		Short: "Let an evicted tenant use the cluster again",
		Long: `Undo 'client evict'. Running clients with NAME reconnect by themselves. The leases
that the eviction has revoked stay revoked.

The command needs an admin certificate.`,
		Example: "  palisadectl client readmit billing",
		Args:    exactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.withQuorum(cmd.Context(), catalogGroup, func(ctx context.Context, client *coordinator.Coordinator) error {
				return c.readmit(ctx, client, args[0])
			})
		},
	}
}

func (c *cli) readmit(ctx context.Context, client *coordinator.Coordinator, name string) error {
	err := retryRemoval(ctx, c, func(ctx context.Context) error { return admin.Readmit(ctx, client, name) })
	if err != nil {
		return err
	}
	return c.print(map[string]string{"readmitted": name}, func(t table) { t.row(fmt.Sprintf("Readmitted %q.", name)) })
}
