package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
)

type runOptions struct {
	ttl, wait, grace   time.Duration
	minHold, lockDelay time.Duration
	permits, capacity  int
	try, shared        bool
	metadata           string
	defaultTimes       bool // neither --ttl nor --grace-period is set
}

func (c *cli) runCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "run [flags] KEY -- COMMAND [ARG...]",
		Short: "Run a command while holding a lock",
		Long: `Acquire the lock on KEY, run COMMAND, and release the lock when the command and
all its descendants have exited.

The command inherits standard input and output. PALISADE_LOCK_KEY holds the key, and
PALISADE_TOKEN the fencing token, which the protected resource should check.
SIGINT, SIGTERM, SIGHUP and SIGQUIT are forwarded to the whole process tree. Once
the command has then exited, its descendants have --grace-period until SIGKILL. If
the command dies of one of these signals, so does palisadectl, after the release.
After SIGINT it does so in any case, so that Ctrl-C stops a calling script.
SIGUSR1 and SIGUSR2 are forwarded to the command's process group. Ctrl-Z has no
effect, because a suspended process cannot renew its lease.

If the lease cannot be renewed, the process tree gets SIGTERM and, after
--grace-period, SIGKILL. Both are sent before the lease ends. A revocation
stops the command in the same way. If palisadectl is killed, the process tree is
killed too, and the lock expires by TTL. --lock-delay applies in all these cases,
and if the command is killed by a signal or exits with a code above 128.

The exit code is the command's, or:
  123    the lease was lost, revoked or about to end, and the command was stopped
  124    the lock was not acquired (--try or --wait-timeout)
  125    other error, including invalid usage and an unavailable cluster
  126    the command could not be executed
  127    the command was not found
  128+N  signal N ended the command or the wait for the lock`,
		Example: `  palisadectl run schema -- ./migrate up

  # Skip the job if it is running elsewhere.
  palisadectl run --try report -- sh -c './report --token "$PALISADE_TOKEN"'

  # Run an hourly cron job on only one of several hosts.
  palisadectl run --try --min-hold 10m cleanup -- ./cleanup

  # Run at most three backups at a time.
  palisadectl run --capacity 3 backups -- ./backup`,
		Args: func(cmd *cobra.Command, args []string) error {
			// A key that starts with a dash needs another "--" before it.
			if at := cmd.ArgsLenAtDash(); at == 1 && len(args) > 1 || at == 0 && len(args) > 2 && args[1] == "--" {
				return nil
			}
			return errors.New("usage: " + cmd.UseLine())
		},
	}
	var o runOptions
	f := cmd.Flags()
	o.addLockFlags(f)
	f.DurationVar(&o.ttl, "ttl", coordinator.DefaultTTL, "how long the lock outlives its last renewal")
	f.DurationVar(&o.grace, "grace-period", 0, "time between SIGTERM and SIGKILL, at most TTL/3 (default: TTL/5)")
	f.DurationVar(&o.lockDelay, "lock-delay", 0, "keep the key locked for this long if the command is killed; at most the cluster's MaxTTL minus --ttl")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if !f.Changed("grace-period") {
			o.grace = defaultGrace(o.ttl)
		}
		o.defaultTimes = !f.Changed("ttl") && !f.Changed("grace-period")
		switch {
		case o.ttl <= 0:
			return exitf(exitUsage, "--ttl must be positive")
		case o.grace < 0 || o.grace > o.ttl/3:
			return exitf(exitUsage, "--grace-period must be from 0 to %v, a third of --ttl", o.ttl/3)
		}
		if err := o.checkLockFlags(f); err != nil {
			return err
		}
		key, argv := args[0], args[2-cmd.ArgsLenAtDash():]
		if _, err := exec.LookPath(argv[0]); err != nil {
			return startError(err)
		}
		// Subscribe first, so that a signal either cancels the wait or reaches the command.
		signals := make(chan os.Signal, 16)
		notify(signals, interruptSignals...)
		defer signal.Stop(signals)
		sigint := make(chan os.Signal, 1)
		notify(sigint, syscall.SIGINT)
		defer signal.Stop(sigint)
		err := c.withClient(cmd.Context(), func(client *coordinator.Coordinator) error {
			return c.run(cmd.Context(), client, key, argv, o, signals)
		})
		if c.commandStarted && len(sigint) > 0 {
			// As with flock(1), Ctrl-C stops a calling script however the command has ended.
			exit := interruptedBy(syscall.SIGINT)
			exit.message = err.Error()
			return exit
		}
		return err
	}
	return cmd
}

// addLockFlags adds the flags that run shares with lock acquire.
func (o *runOptions) addLockFlags(f *pflag.FlagSet) {
	f.DurationVar(&o.wait, "wait-timeout", 0, "time limit for waiting if the key is locked (default: none)")
	f.BoolVar(&o.try, "try", false, "do not wait if the key is locked")
	f.StringVar(&o.metadata, "metadata", "", "`text` to show in 'lock inspect'")
	f.BoolVar(&o.shared, "shared", false, "take a read lock")
	f.IntVar(&o.capacity, "capacity", 0, "use the key as a semaphore with this many permits")
	f.IntVar(&o.permits, "permits", 1, "number of permits to take; requires --capacity")
	f.DurationVar(&o.minHold, "min-hold", 0, "keep the key locked for at least this long after the grant")
}

func (o runOptions) checkLockFlags(f *pflag.FlagSet) error {
	switch {
	case f.Changed("wait-timeout") && (o.try || o.wait <= 0):
		return exitf(exitUsage, "use either --try or a positive --wait-timeout")
	case (f.Changed("capacity") || f.Changed("permits")) && (o.permits < 1 || o.permits > o.capacity):
		return exitf(exitUsage, "--capacity must be positive, and --permits must be from 1 to --capacity")
	case o.shared && o.capacity != 0:
		return exitf(exitUsage, "use either --shared or --capacity")
	}
	return nil
}

func defaultGrace(ttl time.Duration) time.Duration { return ttl / 5 }

func startError(err error) error {
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		return exitf(exitNotFound, "%v", err)
	}
	return exitf(exitCannotExec, "%v", err)
}

// run runs argv while it holds the lock on key. Once the command has started, the result is an
// *exitError, even for exit code 0.
func (c *cli) run(ctx context.Context, client *coordinator.Coordinator, key string, argv []string, o runOptions, signals chan os.Signal) error {
	lease, err := c.acquire(ctx, client, key, o)
	if errors.Is(err, coordinator.ErrPermissionDenied) && o.defaultTimes {
		// A Go client that sets no TTL gets the longest that its policy allows. This command always
		// sets one, because it times the signals by it.
		if limit := bridge.AdminOf(client).PolicyMaxTTL(); limit > 0 && limit < o.ttl {
			o.ttl = limit
			o.grace = defaultGrace(limit)
			lease, err = c.acquire(ctx, client, key, o)
		}
	}
	if err != nil {
		return err
	}
	killed := false
	defer func() {
		if killed {
			lease.MarkInterrupted() // Release would otherwise skip the lock-delay
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(c.timeout, lease.Remaining()))
		defer cancel()
		if err := lease.Release(ctx); err != nil && !errors.Is(err, coordinator.ErrLeaseLost) {
			c.logf("palisadectl: release was not confirmed; the lock will expire by TTL")
		}
	}()
	// After an outage, a lease can be granted with less validity than the grace period.
	if err := lease.EnsureRemaining(ctx, o.ttl/2); err != nil {
		return err
	}
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	limit := o.timeLimit(lease.Remaining, lease.Err)
	env := []string{"PALISADE_LOCK_KEY=" + key, "PALISADE_TOKEN=" + lease.Token().String()}
	notify(signals, commandSignals...)
	tree, err := startProcessTree(argv, env, limit()-o.killMargin())
	if err != nil {
		return err
	}
	defer tree.close()
	c.commandStarted = true

	result := o.supervise(tree, limit, signals)
	exit := result.exit()
	killed = result.lost || result.killed || exit.code > exitSignalBase
	if result.lost {
		exit.message = fmt.Sprintf("lease on %q could not be renewed; the command was stopped", key)
		if revoked, ok := errors.AsType[*coordinator.RevokedError](lease.Err()); ok {
			exit.message = fmt.Sprintf("lease on %q was %v; the command was stopped", key, revoked)
		}
	}
	return exit
}

func (o runOptions) acquireOptions() []coordinator.AcquireOption {
	opts := []coordinator.AcquireOption{coordinator.WithMetadata(o.metadata)}
	if o.ttl != 0 {
		opts = append(opts, coordinator.WithTTL(o.ttl))
	}
	if o.shared {
		opts = append(opts, coordinator.WithShared())
	}
	if o.capacity != 0 {
		opts = append(opts, coordinator.WithPermits(o.permits, o.capacity))
	}
	if o.minHold != 0 {
		opts = append(opts, coordinator.WithMinHold(o.minHold))
	}
	if o.lockDelay != 0 {
		opts = append(opts, coordinator.WithLockDelay(o.lockDelay))
	}
	return opts
}

func (c *cli) acquire(ctx context.Context, client *coordinator.Coordinator, key string, o runOptions) (*coordinator.Lease, error) {
	// Try first, because Acquire would wait indefinitely for a mistyped endpoint.
	opts := o.acquireOptions()
	lease, err := retry(ctx, c, func(ctx context.Context) (*coordinator.Lease, error) { return client.TryAcquire(ctx, key, opts...) })
	locked, ok := errors.AsType[*coordinator.LockedError](err)
	if !ok {
		return lease, err
	}
	if o.try {
		return nil, exitf(exitNotAcquired, "%v", locked)
	}
	c.logf("palisadectl: waiting: %v", locked)
	ctx, cancel := withOptionalTimeout(ctx, o.wait)
	defer cancel()
	lease, err = client.Acquire(ctx, key, opts...)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, exitf(exitNotAcquired, "lock on %q was not acquired within %v", key, o.wait)
	}
	return lease, err
}
