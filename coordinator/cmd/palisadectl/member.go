package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

// parseID returns the node ID in text, or false if text is a name.
func parseID(text string) (coordinator.NodeID, bool) {
	id, err := strconv.ParseUint(text, 10, 32)
	return coordinator.NodeID(id), err == nil && id != 0
}

func (c *cli) memberCommand() *cobra.Command {
	return parentCommand("member", "List and change the members", &cobra.Command{
		Use:     "list",
		Short:   "List the members and spares",
		Long:    "List the members and spares. Without a quorum, it shows one member's view, which may be stale.",
		Example: "  palisadectl member list -o json | jq -r '.members[].address'",
		Args:    exactArgs(0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, err := c.showCluster(cmd, memberTable)
			return err
		},
	}, c.changeCommand(&cobra.Command{
		Use:   "resize N",
		Short: "Set the number of members",
		Long: `Set the number of members to N, from 3 to 63. N must be a multiple of Replicas; by
default it can be 3 to 7, or a multiple of 7. Spares become members, or surplus
members become spares. If there are too few spares, the change waits for more
processes. Stop surplus processes only after it has finished.

Set PALISADE_SIZE to N afterwards, because a recovery waits for that many processes.`,
		Example: "  palisadectl member resize 5",
		Args:    exactArgs(1),
	}), c.changeCommand(&cobra.Command{
		Use:   "remove NAME|ID",
		Short: "Exchange a member for a spare",
		Long: `Exchange a member for a spare, as soon as there is one. The member may be down.
If it is running, it becomes a spare; stop it only after the removal has finished.
A removal cannot be canceled. For fewer members, use 'member resize'.`,
		Example: "  palisadectl member remove host-c",
		Args:    exactArgs(1),
	}))
}

// change is a membership change and its result.
type change struct {
	Op       string             `json:"op"` // the name of the subcommand
	Member   coordinator.NodeID `json:"member,omitzero"`
	Name     string             `json:"name,omitzero"` // set if the command line gave a name
	Size     int                `json:"size,omitzero"`
	Finished bool               `json:"finished"`
}

func (ch change) String() string {
	if ch.Op == "resize" {
		return fmt.Sprintf("resize to %d members", ch.Size)
	}
	return fmt.Sprintf("%s member %s", ch.Op, cmp.Or(ch.Name, fmt.Sprint(ch.Member)))
}

// parseChange parses the arguments of a subcommand.
func parseChange(op string, args []string) (change, error) {
	if op == "resize" {
		size, err := strconv.Atoi(args[0])
		if err != nil {
			return change{}, exitf(exitUsage, "the size is %q: must be a number", args[0])
		}
		return change{Op: op, Size: size}, nil
	}
	if id, ok := parseID(args[0]); ok {
		return change{Op: op, Member: id}, nil
	}
	return change{Op: op, Name: args[0]}, nil
}

// changeCommand completes the definition of resize or remove.
func (c *cli) changeCommand(cmd *cobra.Command) *cobra.Command {
	cmd.Long += `

The command needs an admin certificate. It prints progress to standard error until
the change has finished. Interrupting it does not undo the change.`
	noWait := cmd.Flags().Bool("no-wait", false, "return as soon as the change is committed")
	timeout := cmd.Flags().Duration("wait-timeout", 0, "time limit for waiting for the change to finish (default: none)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if cmd.Flags().Changed("wait-timeout") && (*noWait || *timeout <= 0) {
			return exitf(exitUsage, "use either --no-wait or a positive --wait-timeout")
		}
		ch, err := parseChange(cmd.Name(), args)
		if err != nil {
			return err
		}
		ctx := cmd.Context()
		return c.withClient(ctx, func(client *coordinator.Coordinator) error {
			if ch.Name != "" {
				info, err := c.readCluster(ctx, client)
				if err != nil {
					return err
				}
				if ch.Member, err = info.Lookup(ch.Name); err != nil {
					return err
				}
			}
			if err := c.commit(ctx, client, ch); err != nil {
				return err
			}
			if *noWait {
				return c.print(ch, func(t table) { t.row(fmt.Sprintf("Committed: %v. Follow it with 'palisadectl status'.", ch)) })
			}
			c.logf("Committed: %v. Interrupting this command does not undo the change.", ch)
			ctx, cancel := withOptionalTimeout(ctx, *timeout)
			defer cancel()
			if err := c.follow(ctx, describer(client), ch); err != nil {
				return err
			}
			ch.Finished = true
			return c.print(ch, func(t table) { t.row(fmt.Sprintf("Finished: %v.", ch)) })
		})
	}
	return cmd
}

func (c *cli) commit(ctx context.Context, client *coordinator.Coordinator, ch change) error {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	err := requireQuorum(ctx, client, catalogGroup, func(ctx context.Context) error {
		if ch.Op == "resize" {
			return admin.Resize(ctx, client, ch.Size)
		}
		return admin.RemoveMember(ctx, client, ch.Member)
	})
	failure, ok := errors.AsType[*coordinator.Error](err)
	if ok && failure.Outcome == coordinator.OutcomeUnknown && client.Status().ClusterID != 0 {
		return fmt.Errorf("%w; the change may still take effect: check 'palisadectl status' or repeat the command", failure.Err)
	}
	return err
}

// follow prints the progress of a committed change until it has finished.
func (c *cli) follow(ctx context.Context, cluster func(context.Context) (admin.Cluster, error), ch change) error {
	var previous []string
	for {
		info, err := cluster(ctx)
		var lines []string
		switch {
		case ctx.Err() != nil:
			return exitf(exitPending, "stopped waiting, but the change continues: follow it with 'palisadectl status'")
		case errors.Is(err, coordinator.ErrUnavailable):
			lines = []string{"Blocked: no member is responding"}
		case err != nil:
			return err
		case info.Stale: // may predate the change
			lines = []string{"Blocked: group 1 is not responding"}
		case ch.Op == "resize" && info.Size != ch.Size:
			return fmt.Errorf("the size was set to %d before the change finished", info.Size)
		case ch.Op == "resize" && len(info.Members)+len(info.Spares) < ch.Size:
			lines = []string{"Blocked: there are too few spares: start more processes"}
		default:
			lines = progress(info, ch)
			if len(lines) == 0 {
				return nil
			}
		}
		for j, line := range lines {
			if !slices.Contains(previous, line) && !slices.Contains(lines[:j], line) {
				c.logf("%s", line)
			}
		}
		previous = lines
		pause(ctx)
	}
}

// progress describes the steps that a change waits for. A resize concerns every member. For other
// changes, a step on another member may be half of a replica move, so it counts too, unless it is
// blocked.
func progress(info admin.Cluster, ch change) (lines []string) {
	for _, p := range info.Pending {
		concerned := p.Node == ch.Member || ch.Op == "resize"
		switch {
		case concerned && p.Blocked != "":
			lines = append(lines, "Blocked: "+p.Blocked)
		case concerned, p.Group != 0 && p.Blocked == "":
			lines = append(lines, "In progress: "+p.String())
		}
	}
	return lines
}
