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
	"github.com/palisade-go/palisade/coordinator/access"
)

const noDefaultPolicy = "There is no default policy, so a name without a policy may lock and read every key.\n" +
	"To change that, run: palisadectl policy set '*' --no-keys"

func (c *cli) policyCommand() *cobra.Command {
	return parentCommand("policy", "Set, list and delete the rights of clients", c.policySetCommand(), &cobra.Command{
		Use:     "list",
		Short:   "List the policies",
		Long:    "List the policies. Without an admin certificate, it shows only the one that applies to you.",
		Example: "  palisadectl policy list -o json | jq -r '.policies[].name'",
		Args:    exactArgs(0),
		RunE:    c.listPolicies,
	}, &cobra.Command{
		Use:   "delete NAME",
		Short: "Delete the policy of a name",
		Long: `Delete the policy of a name. The name is then subject to the default policy '*', or
may do everything if there is none. The command needs an admin certificate.`,
		Example: "  palisadectl policy delete billing",
		Args:    exactArgs(1),
		RunE:    c.deletePolicy,
	})
}

func (c *cli) policySetCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "set NAME",
		Short: "Create or replace the policy of a name",
		Long: `Create or replace the whole policy of NAME, which is the name in the clients'
certificates. The name '*' sets the default policy, for all names without their own.
Members and admins are subject to no policy.

A prefix has no wildcards, and the empty prefix matches every key. A name may read
the keys that it may lock.

The command needs an admin certificate. It returns once every reachable member
enforces the policy. Leases and waiters that exist already are not affected.`,
		Example: `  palisadectl policy set billing --lock billing/ --read shared/ --max-ttl 30s
  palisadectl policy set dashboard --read ''
  palisadectl policy set '*' --no-keys`,
		Args: exactArgs(1),
	}
	var p access.Policy
	f := cmd.Flags()
	f.StringArrayVar(&p.Lock, "lock", nil, "`prefix` of keys that the name may lock and read; repeat it for more")
	f.StringArrayVar(&p.Read, "read", nil, "`prefix` of keys that the name may inspect, list and watch; repeat it for more")
	noKeys := f.Bool("no-keys", false, "allow no key at all")
	f.DurationVar(&p.MaxTTL, "max-ttl", 0, "longest TTL, and longest lock-delay (default: the cluster's limit)")
	f.DurationVar(&p.MaxMinHold, "max-min-hold", 0, "longest minimum hold (default: no limit)")
	f.IntVar(&p.MaxWaiters, "max-waiters", 0, "refuse to wait for a key that has this many waiters (default: no limit)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		p.Name = args[0]
		prefixes := slices.Concat(p.Lock, p.Read)
		// An operator who only wants to add a limit must not take all keys away by accident.
		if *noKeys == (len(prefixes) > 0) {
			return exitf(exitUsage, "use either --lock and --read, or --no-keys; --lock '' allows every key")
		}
		for _, prefix := range prefixes {
			if strings.HasSuffix(prefix, "*") {
				c.logf("Warning: the * in %q is no wildcard. It matches only itself.", prefix)
			}
		}
		return c.withClient(cmd.Context(), func(client *coordinator.Coordinator) error {
			ctx, cancel := context.WithTimeout(cmd.Context(), c.timeout)
			defer cancel()
			if err := access.SetPolicy(ctx, client, p); err != nil {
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
	return c.withClient(cmd.Context(), func(client *coordinator.Coordinator) error {
		ctx, cancel := context.WithTimeout(cmd.Context(), c.timeout)
		defer cancel()
		if err := access.DeletePolicy(ctx, client, name); err != nil {
			return err
		}
		c.noteMissingDefault(ctx, client)
		return c.print(map[string]string{"deleted": name}, func(t table) { t.row(fmt.Sprintf("Deleted the policy for %q.", name)) })
	})
}

// noteMissingDefault follows a change. That has succeeded, so a failed read is no error.
func (c *cli) noteMissingDefault(ctx context.Context, client *coordinator.Coordinator) {
	policies, err := access.Policies(ctx, client)
	isDefault := func(p access.Policy) bool { return p.Name == access.DefaultName }
	if err == nil && !slices.ContainsFunc(policies, isDefault) {
		c.logf("%s", noDefaultPolicy)
	}
}

func (c *cli) listPolicies(cmd *cobra.Command, _ []string) error {
	return c.withClient(cmd.Context(), func(client *coordinator.Coordinator) error {
		policies, err := retry(cmd.Context(), c, func(ctx context.Context) ([]access.Policy, error) {
			return access.Policies(ctx, client)
		})
		if err != nil {
			return err
		}
		views := []policyView{}
		for _, p := range policies {
			views = append(views, newPolicyView(p))
		}
		return c.print(map[string][]policyView{"policies": views}, func(t table) { policyTable(t, policies...) })
	})
}

type policyView struct {
	Name              string   `json:"name"`
	Lock              []string `json:"lock"`
	Read              []string `json:"read"`
	MaxTTLSeconds     float64  `json:"max_ttl_seconds,omitzero"`
	MaxMinHoldSeconds float64  `json:"max_min_hold_seconds,omitzero"`
	MaxWaiters        int      `json:"max_waiters,omitzero"`
}

func newPolicyView(p access.Policy) policyView {
	return policyView{
		Name:              p.Name,
		Lock:              append([]string{}, p.Lock...),
		Read:              append([]string{}, p.Read...),
		MaxTTLSeconds:     p.MaxTTL.Seconds(),
		MaxMinHoldSeconds: p.MaxMinHold.Seconds(),
		MaxWaiters:        p.MaxWaiters,
	}
}

func policyTable(t table, policies ...access.Policy) {
	t.row("NAME", "LOCK", "READ", "MAX TTL", "MAX MIN HOLD", "MAX WAITERS")
	for _, p := range policies {
		t.row(p.Name, formatPrefixes(p.Lock), formatPrefixes(p.Read), formatLimit(p.MaxTTL), formatLimit(p.MaxMinHold), formatLimit(p.MaxWaiters))
	}
}

// formatPrefixes quotes each prefix, because one can be empty or contain spaces.
func formatPrefixes(prefixes []string) string {
	if len(prefixes) == 0 {
		return ""
	}
	quoted := make([]string, len(prefixes))
	for i, prefix := range prefixes {
		quoted[i] = strconv.Quote(prefix)
	}
	return "[" + strings.Join(quoted, " ") + "]"
}

func formatLimit[T int | time.Duration](limit T) string {
	if limit == 0 {
		return ""
	}
	return fmt.Sprint(limit)
}
