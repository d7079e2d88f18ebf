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
		Long: `Replace a cluster that has permanently lost a quorum. On ephemeral storage this
happens by itself, unless automatic repair is off or an address of the seeds never
answers; 'palisadectl status' says so.

The running processes form a new, empty cluster. None restarts. All leases, queue
positions, minimum holds and detached locks are lost, and nothing is granted until
the old leases have expired. If guards reject new leases afterwards, see
'palisadectl help tokens raise'.

First start processes with empty data directories in place of the lost members, so
that Size of them run. Every address of their seeds must answer, or be named with
--stopped.

To change Groups, Replicas or MaxTTL, or to return to one member, restart all
processes with the new values, and then use --replace.

The command needs an admin certificate. It prints the plan, asks for confirmation,
and follows the recovery until locks are granted. If it is interrupted, repeat it.`,
		Example: "  palisadectl recover\n  palisadectl recover --stopped 10.0.0.2:7400,10.0.0.3:7400",
		Args:    exactArgs(0),
	}
	var opts admin.RecoveryOptions
	f := cmd.Flags()
	f.StringSliceVar(&opts.Stopped, "stopped", nil, "`addresses` of the seeds at which no process will run with its old data again")
	f.BoolVar(&opts.Replace, "replace", false, "recover although every group has a majority of its data")
	yes := f.Bool("yes", false, "do not ask for confirmation")
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		for i, address := range opts.Stopped {
			opts.Stopped[i] = strings.TrimSpace(address)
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
	if p.Replicas == 0 {
		replicas = "every member"
	}
	c.logf("New cluster: generation %d, size: %d, groups: %d, replicas: %s, MaxTTL: %v", p.Generation, p.Size, p.Groups, replicas, p.MaxTTL)
	for _, process := range p.Processes {
		c.logf("  %s answers at %s", process.Name, process.Address)
	}
	for _, m := range p.Missing {
		c.logf("  the data of %s, last at %s, is missing", m.Name, m.Address)
	}
	if p.Generation == 0 {
		c.logf("No process remembers a cluster. Check their clocks, from which the new tokens start, and that MaxTTL was not longer before.")
	}
	c.logf("All leases, queue positions, minimum holds and detached locks will be lost, and no lock will be granted for %v.", p.Wait)
}

// confirm returns nil if the operator types "yes".
func (c *cli) confirm(ctx context.Context, stdin io.Reader) error {
	c.logf("Make sure that no process with a member certificate runs where this command cannot reach it.\n" +
		"If the old cluster keeps running elsewhere, a key can have two holders.\nType 'yes' to confirm:")
	answer := make(chan string, 1)
	go func() {
		line, _ := bufio.NewReader(io.LimitReader(stdin, maxStdinBytes)).ReadString('\n') // an error leaves the answer incomplete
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
	return c.print(recoveryView{Generation: p.Generation}, func(t table) {
		t.row(fmt.Sprintf("Finished: the cluster grants locks in generation %d.", p.Generation))
	})
}

type recoveryView struct {
	Generation uint64 `json:"generation"`
}
