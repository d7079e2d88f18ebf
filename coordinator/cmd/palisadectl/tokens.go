package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/token"
)

func (c *cli) tokensCommand() *cobra.Command {
	raise := &cobra.Command{
		Use:   "raise TOKEN",
		Short: "Make all later fencing tokens exceed TOKEN",
		Long: `Make all later fencing tokens exceed TOKEN. Use it if guards reject new leases because
their fences come from another cluster, such as the one before a recovery or rebuild.
TOKEN is the highest accepted token in the guard's error.

A raise cannot be undone. First check that only one lock key protects the resource. If no
cluster issued the token, reset the fence instead.

No lease ends. Leases and waiting requests keep their lower tokens.

The command needs an admin certificate. If it is interrupted, repeat it.`,
		Example: "  palisadectl tokens raise 31276800000001",
		Args:    exactArgs(1),
	}
	var opts admin.RaiseOptions
	raise.Flags().BoolVar(&opts.Force, "force", false, "allow a token that is more than a day ahead of the members' clocks")
	raise.RunE = func(cmd *cobra.Command, args []string) error {
		above, err := token.Parse(args[0])
		if err != nil {
			return exitf(exitUsage, "%v", err)
		}
		return c.withQuorum(cmd.Context(), allGroups, func(ctx context.Context, client *coordinator.Coordinator) error {
			ctx, cancel := context.WithTimeout(ctx, c.timeout)
			defer cancel()
			if err := admin.RaiseTokens(ctx, client, above, opts); err != nil {
				return err
			}
			return c.print(map[string]token.Token{"above": above}, func(t table) { t.row(fmt.Sprintf("New tokens exceed %v.", above)) })
		})
	}
	return parentCommand("tokens", "Raise fencing tokens", raise)
}
