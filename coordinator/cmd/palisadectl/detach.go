package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/textfile"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

type handleView struct {
	Handle coordinator.Handle `json:"handle"`
	Token  token.Token        `json:"token"`
}

func (c *cli) acquireCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "acquire KEY --for DURATION",
		Short: "Take a detached lock and print its handle",
		Long: `Take a lock that outlives this command, and print the handle for 'lock extend',
'lock release' and 'lock token'. Protect the handle like a password.

As for run, the exit code is 124 if the lock was not acquired, and 125 for other errors.`,
		Example: "  handle=$(palisadectl lock acquire deploy/prod --for 10m)",
		Args:    exactArgs(1),
	}
	var o runOptions
	o.addLockFlags(cmd.Flags())
	duration := durationFlag(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if err := o.checkLockFlags(cmd.Flags()); err != nil {
			return err
		}
		return c.withClient(cmd.Context(), func(client *coordinator.Coordinator) error {
			lease, err := c.acquire(cmd.Context(), client, args[0], o)
			if err != nil {
				return err
			}
			return c.detach(cmd.Context(), client, lease, *duration)
		})
	}
	return cmd
}

// detach detaches lease and prints its handle. If either fails, it releases the lock, which nobody
// else could.
func (c *cli) detach(ctx context.Context, client *coordinator.Coordinator, lease *coordinator.Lease, d time.Duration) error {
	// If the reader of the output has exited, SIGPIPE would end this process before that release.
	brokenPipe := make(chan os.Signal, 1)
	signal.Notify(brokenPipe, syscall.SIGPIPE)
	defer signal.Stop(brokenPipe)

	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	handle, err := lease.Detach(ctx, d)
	if err == nil {
		err = c.print(handleView{handle, handle.Token()}, func(t table) { t.row(handle) })
	}
	if err != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.timeout)
		defer cancel()
		_ = lease.Release(ctx) // otherwise it expires
		if handle != "" && client.ReleaseDetached(ctx, handle) != nil {
			c.logf("palisadectl: the key may stay locked for %v: check 'lock inspect'", d)
		}
	}
	return err
}

// durationFlag adds the required flag --for.
func durationFlag(cmd *cobra.Command) *time.Duration {
	d := cmd.Flags().Duration("for", 0, "keep the key locked for at least this long from now (required)")
	cmd.PreRunE = func(*cobra.Command, []string) error {
		if !statemachine.ValidDetachDuration(*d) {
			return exitf(exitUsage, "--for is required, and must be positive and at most %v", statemachine.MaxMinHold)
		}
		return nil
	}
	return d
}

// handleCommands returns the commands that take a handle.
func (c *cli) handleCommands() []*cobra.Command {
	var duration *time.Duration
	extend := handleCommand("extend HANDLE --for DURATION", "Extend a detached lock", func(ctx context.Context, h coordinator.Handle) error {
		return c.withClient(ctx, func(client *coordinator.Coordinator) error {
			_, err := retry(ctx, c, func(ctx context.Context) (struct{}, error) {
				return struct{}{}, client.ExtendDetached(ctx, h, *duration)
			})
			return err
		})
	})
	duration = durationFlag(extend)
	release := handleCommand("release HANDLE", "Release a detached lock", func(ctx context.Context, h coordinator.Handle) error {
		return c.withClient(ctx, func(client *coordinator.Coordinator) error {
			return retryRemoval(ctx, c, func(ctx context.Context) error { return client.ReleaseDetached(ctx, h) })
		})
	})
	showToken := handleCommand("token HANDLE", "Print the fencing token in a handle", func(_ context.Context, h coordinator.Handle) error {
		return c.print(map[string]token.Token{"token": h.Token()}, func(t table) { t.row(h.Token()) })
	})
	return []*cobra.Command{extend, release, showToken}
}

func handleCommand(use, short string, run func(context.Context, coordinator.Handle) error) *cobra.Command {
	return &cobra.Command{
		Use:   use,
		Short: short,
		Long:  short + ".\n\nIf HANDLE is -, it is read from standard input, where ps does not show it.",
		Args:  exactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			handle := coordinator.Handle(args[0])
			if handle == "-" {
				stdin := textfile.NewReader(io.LimitReader(cmd.InOrStdin(), maxStdinBytes))
				_, _ = fmt.Fscan(stdin, &handle) // after an error, the handle is malformed
			}
			if handle.Token() == 0 {
				return exitf(exitUsage, "HANDLE is malformed: pass the whole line that 'lock acquire' printed")
			}
			return run(cmd.Context(), handle)
		},
	}
}
