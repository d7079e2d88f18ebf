package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

const noDefaultPolicy = "There is no default policy, so a tenant without a policy may lock and read every key.\n" +
	"To change that, run: palisadectl policy set '*' --no-keys"

func (c *cli) policyCommand() *cobra.Command {
	return parentCommand("policy", "Set, list and delete the rights of clients", c.policySetCommand(), &cobra.Command{
		Use:     "list",
		Short:   "List the policies",
		Long:    "List the policies. Without an admin certificate, it shows only the one that applies to you.",
		Example: "  palisadectl policy list -o json | jq -r '.[].name'",
		Args:    exactArgs(0),
		RunE:    c.listPolicies,
	}, &cobra.Command{
		Use:   "delete NAME",
		Short: "Delete the policy of a tenant",
		Long: `Delete the policy of a tenant. It is then subject to the default policy '*', or
may do everything if there is none. The command needs an admin certificate.`,
		Example: "  palisadectl policy delete billing",
		Args:    exactArgs(1),
		RunE:    c.deletePolicy,
	})
}

func (c *cli) policySetCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Create or replace the policy of a tenant",
		Long: `Create or replace the whole policy of NAME, which is the name in the clients'
certificates. The name '*' sets the default policy, for all tenants without their own.
Members and admins are subject to no policy.

A policy allows only the keys that it lists: without --lock, the tenant can lock nothing.
A tenant may also read the keys that it may lock. A prefix has no wildcards, and the
empty prefix matches every key.

The command needs an admin certificate. It returns once every reachable member
enforces the policy. Leases and waiters that exist already are not affected.`,
		Example: `  palisadectl policy set billing --lock billing/ --read shared/ --max-ttl 30s

  # Read every key, and lock none.
  palisadectl policy set dashboard --read ''

  # Lock every key, but with a limit.
  palisadectl policy set cron --lock '' --max-min-hold 1h

  # Allow nothing for the tenants that have no policy of their own.
  palisadectl policy set '*' --no-keys`,
		Args: exactArgs(1),
	}
	var p admin.Policy
	f := cmd.Flags()
	f.StringArrayVar(&p.Lock, "lock", nil, "`prefix` of keys that the tenant may lock and read; repeat it for more")
	f.StringArrayVar(&p.Read, "read", nil, "`prefix` of keys that the tenant may inspect, list and watch; repeat it for more")
	noKeys := f.Bool("no-keys", false, "let the tenant lock and read nothing")
	f.DurationVar(&p.MaxTTL, "max-ttl", 0, "longest TTL, and longest lock-delay (default: the cluster's limit)")
	f.DurationVar(&p.MaxMinHold, "max-min-hold", 0, "longest minimum hold or detached lock (default: no limit)")
	f.IntVar(&p.MaxWaiters, "max-waiters", 0, "refuse to wait for a key that has this many waiters (default: no limit)")
	f.IntVar(&p.MaxRate, "max-rate", 0, "acquires, and reads, per second on each member (default: no limit)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		p.Name = args[0]
		prefixes := slices.Concat(p.Lock, p.Read)
		switch {
		case *noKeys && len(prefixes) > 0:
			return exitf(exitUsage, "use either --lock and --read, or --no-keys")
		case !*noKeys && len(prefixes) == 0:
			// An operator who only wants to add a limit must not take all keys away by accident.
			return exitf(exitUsage, "the command replaces the whole policy, which must name its keys: "+
				"use --lock or --read, --lock '' for every key, or --no-keys for none")
		}
		for _, prefix := range prefixes {
			if strings.HasSuffix(prefix, "*") {
				c.logf("warning: the * in %q is no wildcard, and matches only itself", prefix)
			}
			if strings.Contains(prefix, ",") {
				c.logf("warning: the comma in %q is no separator; repeat the flag for each prefix", prefix)
			}
		}
		return c.withQuorum(cmd.Context(), catalogGroup, func(ctx context.Context, client *coordinator.Coordinator) error {
			ctx, cancel := context.WithTimeout(ctx, c.timeout)
			defer cancel()
			if err := admin.SetPolicy(ctx, client, p); err != nil {
				return err
			}
			c.noteMissingDefault(ctx, client)
			return c.print(newPolicyView(p), func(t table) { policyTable(t, p) })
		})
	}
	return cmd
}

func (c *cli) deletePolicy(cmd *cobra.Command, args []string) error {
	name := args[0]
	return c.withQuorum(cmd.Context(), catalogGroup, func(ctx context.Context, client *coordinator.Coordinator) error {
		ctx, cancel := context.WithTimeout(ctx, c.timeout)
		defer cancel()
		if err := admin.DeletePolicy(ctx, client, name); err != nil {
			return err
		}
		c.noteMissingDefault(ctx, client)
		return c.print(map[string]string{"deleted": name}, func(t table) { t.row(fmt.Sprintf("Deleted the policy for %q.", name)) })
	})
}

// noteMissingDefault follows a change. That has succeeded, so a failed read is no error.
func (c *cli) noteMissingDefault(ctx context.Context, client *coordinator.Coordinator) {
	policies, err := admin.Policies(ctx, client)
	isDefault := func(p admin.Policy) bool { return p.Name == admin.DefaultName }
	if err == nil && !slices.ContainsFunc(policies, isDefault) {
		c.logf("%s", noDefaultPolicy)
	}
}

func (c *cli) listPolicies(cmd *cobra.Command, _ []string) error {
	return c.withQuorum(cmd.Context(), catalogGroup, func(ctx context.Context, client *coordinator.Coordinator) error {
		policies, err := retry(ctx, c, func(ctx context.Context) ([]admin.Policy, error) {
			return admin.Policies(ctx, client)
		})
		if err != nil {
			return err
		}
		if len(policies) == 0 {
			c.logf("%s", noDefaultPolicy)
		}
		views := []policyView{}
		for _, p := range policies {
			views = append(views, newPolicyView(p))
		}
		return c.print(views, func(t table) { policyTable(t, policies...) })
	})
}

type policyView struct {
	Name              string   `json:"name"`
	Lock              []string `json:"lock"`
	Read              []string `json:"read"`
	MaxTTLSeconds     float64  `json:"max_ttl_seconds,omitzero"`
	MaxMinHoldSeconds float64  `json:"max_min_hold_seconds,omitzero"`
	MaxWaiters        int      `json:"max_waiters,omitzero"`
	MaxRate           int      `json:"max_rate,omitzero"`
}

func newPolicyView(p admin.Policy) policyView {
	return policyView{
		Name:              p.Name,
		Lock:              append([]string{}, p.Lock...),
		Read:              append([]string{}, p.Read...),
		MaxTTLSeconds:     p.MaxTTL.Seconds(),
		MaxMinHoldSeconds: p.MaxMinHold.Seconds(),
		MaxWaiters:        p.MaxWaiters,
		MaxRate:           p.MaxRate,
	}
}

// policyTable leaves no cell empty. An empty list of prefixes allows nothing, but a limit of zero
// allows everything, and both would be printed as "-".
func policyTable(t table, policies ...admin.Policy) {
	t.row("NAME", "LOCK", "READ ONLY", "MAX TTL", "MAX MIN HOLD", "MAX WAITERS", "MAX RATE")
	for _, p := range policies {
		t.row(p.Name, formatPrefixes(p.Lock), formatPrefixes(p.Read),
			formatLimit(p.MaxTTL, "as cluster"), formatLimit(p.MaxMinHold, "unlimited"),
			formatLimit(p.MaxWaiters, "unlimited"), formatLimit(p.MaxRate, "unlimited"))
	}
}

// formatPrefixes quotes each prefix, because one can contain spaces.
func formatPrefixes(prefixes []string) string {
	switch {
	case len(prefixes) == 0:
		return "none"
	case slices.Contains(prefixes, ""):
		return "all"
	}
	quoted := make([]string, len(prefixes))
	for i, prefix := range prefixes {
		quoted[i] = strconv.Quote(prefix)
	}
	return "[" + strings.Join(quoted, " ") + "]"
}

func formatLimit[T int | time.Duration](limit T, ifZero string) string {
	if limit == 0 {
		return ifZero
	}
	return fmt.Sprint(limit)
}
