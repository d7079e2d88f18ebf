package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

func (c *cli) recoverCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Replace a cluster that has lost a quorum, or change its fixed settings",
		Long: `Replace a cluster that has permanently lost a quorum, change Groups, Replicas or
MaxTTL, or return to one member. The running nodes form a new, empty cluster. No
process restarts. All leases and queue positions are lost, and nothing is granted
until the old leases have expired.

Fencing tokens keep rising if the members' clocks are right. If guards reject new
leases afterwards, see 'palisadectl help tokens raise'.

Name each lost member with --lost; 'palisadectl status' shows the names. If you can,
first start new processes with empty data directories, to take their places.
Processes that start later join the new cluster by themselves.

The command needs an admin certificate. It prints the plan, asks for confirmation,
and follows the recovery until locks are granted. If it is interrupted, repeat it.`,
		Example: "  palisadectl recover --lost host-b,host-c\n  palisadectl recover --groups 8",
		Args:    exactArgs(0),
	}
	var opts admin.RecoveryOptions
	f := cmd.Flags()
	lost := f.StringSlice("lost", nil, "`names` or IDs of the members whose data directories are lost, even if they run with empty ones")
	f.IntVar(&opts.Size, "size", 0, "new number of members: 1, or 3 to 64")
	f.IntVar(&opts.Groups, "groups", 0, "new number of groups")
	f.IntVar(&opts.Replicas, "replicas", 0, "new number of replicas per group: 3, 5, 7, or 0 for every member")
	f.DurationVar(&opts.MaxTTL, "max-ttl", 0, "new longest TTL")
	f.BoolVar(&opts.Force, "force", false, "recover although every group has a quorum and no setting changes, or no node has data")
	f.DurationVar(&opts.Wait, "wait", 0, "time without grants (default: as long as an old lease can last)")
	f.BoolVar(&opts.HoldersStopped, "holders-stopped", false, "declare that no process relies on an old lease, and skip the wait")
	yes := f.Bool("yes", false, "do not ask for confirmation")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		for _, name := range []string{"size", "groups", "max-ttl"} {
			if flag := f.Lookup(name); flag.Changed && flag.Value.String() == flag.DefValue {
				return exitf(exitUsage, "--%s must be positive", name)
			}
		}
		if opts.Replicas < 0 {
			return exitf(exitUsage, "--replicas must be 3, 5 or 7, or 0 for every member")
		}
		if f.Changed("replicas") && opts.Replicas == 0 {
			opts.Replicas = admin.EveryMember
		}
		for _, text := range *lost {
			text = strings.TrimSpace(text)
			if id, ok := parseID(text); ok {
				opts.Lost = append(opts.Lost, id)
			} else {
				opts.LostNames = append(opts.LostNames, text)
			}
		}
		ctx := cmd.Context()
		return c.withClient(ctx, func(client *coordinator.Coordinator) error {
			plan, err := retry(ctx, c, func(ctx context.Context) (*admin.RecoveryPlan, error) { return admin.PlanRecovery(ctx, client, opts) })
			if err != nil {
				return err
			}
			c.describePlan(plan)
			if !*yes {
				if err := c.confirm(ctx, cmd.InOrStdin()); err != nil {
					return err
				}
			}
			return c.executePlan(ctx, plan)
		})
	}
	return cmd
}

// describePlan prints a plan to standard error.
func (c *cli) describePlan(p *admin.RecoveryPlan) {
	if p.Resumed {
		c.logf("This recovery has already begun, and will be resumed.")
	}
	replicas := fmt.Sprint(p.Replicas)
	if p.Replicas == admin.EveryMember {
		replicas = "every member"
	}
	c.logf("New cluster: generation %d, size: %d, groups: %d, replicas: %s, MaxTTL: %v", p.Generation, p.Size, p.Groups, replicas, p.MaxTTL)
	for _, m := range p.Members {
		c.logf("  %s at %s takes part", m.Name, m.Address)
	}
	const minReplicas = 3
	if len(p.Members) < min(minReplicas, p.Size) {
		c.logf("Until three members run, %s stores the only replica of each group.", p.Members[0].Name)
	}
	if p.NoSurvivor {
		c.logf("No node has any data. Check the nodes' clocks, from which the new tokens start, and set --wait if the cluster had a longer MaxTTL.")
	}
	c.logf("All leases and queue positions will be lost, and no lock will be granted for %v.", p.Wait)
}

// confirm returns nil if the operator types "yes".
func (c *cli) confirm(ctx context.Context, stdin io.Reader) error {
	c.logf("Make sure that no process with a member certificate runs where this command cannot reach it.\n" +
		"If the old cluster keeps running elsewhere, a key can have two holders.\nType 'yes' to confirm:")
	answer := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(stdin).ReadString('\n') // an error leaves the answer incomplete
		answer <- strings.TrimSpace(line)
	}()
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case line := <-answer:
		if line != "yes" {
			return exitf(exitFailure, "not confirmed, so nothing was changed: type 'yes', or use --yes")
		}
		return nil
	}
}

func (c *cli) executePlan(ctx context.Context, p *admin.RecoveryPlan) error {
	err := p.Execute(ctx, func(state string) { c.logf("In progress: %s", state) })
	if err != nil && ctx.Err() != nil {
		c.logf("Stopped before the recovery had finished. Repeat the command to resume it.")
		return context.Cause(ctx)
	}
	if err != nil {
		return err
	}
	result := recoveryView{Generation: p.Generation}
	for _, m := range p.Members {
		result.Members = append(result.Members, m.ID)
	}
	return c.print(result, func(t table) {
		t.row(fmt.Sprintf("Finished: the cluster grants locks in generation %d.", p.Generation))
	})
}

type recoveryView struct {
	Generation uint64               `json:"generation"`
	Members    []coordinator.NodeID `json:"members"`
}
