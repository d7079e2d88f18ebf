// Palisadectl administers a Palisade cluster. It shows the cluster's status, changes its
// membership, inspects and revokes locks, runs commands under a lock and creates certificates.
//
// Run "palisadectl help" for usage.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"slices"
	"syscall"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/transport"
)

// Exit codes. Those of run follow timeout(1) and the shell, so that they rarely collide
// with the command's own.
const (
	exitFailure     = 1
	exitUsage       = 2
	exitUnavailable = 3
	exitDenied      = 4
	exitRefused     = 5
	exitDegraded    = 6
	exitPending     = 7
	exitUnsafe      = 8

	exitLeaseLost   = 123
	exitNotAcquired = 124
	exitRunFailure  = 125
	exitCannotExec  = 126
	exitNotFound    = 127
	exitSignalBase  = 128
)

// maxStdinBytes limits what a command reads from standard input. The longest handle fits twice,
// even in UTF-16.
const maxStdinBytes = 4096

// exitError selects the exit code. An empty message is not printed.
type exitError struct {
	code    int
	message string
	// signal, if not zero, is the signal of which the process should die; see dieOf. The exit code
	// is used where that is not possible.
	signal     syscall.Signal
	wholeGroup bool // the signal goes to the process group
}

func (e *exitError) Error() string { return e.message }

func exitf(code int, format string, args ...any) error {
	return &exitError{code: code, message: fmt.Sprintf(format, args...)}
}

// interruptedBy returns an error that ends the process with s.
func interruptedBy(s syscall.Signal) *exitError {
	return &exitError{code: exitSignalBase + int(s), signal: s}
}

func exitCode(err error) int {
	var exit *exitError
	switch {
	case errors.As(err, &exit):
		return exit.code
	case errors.Is(err, coordinator.ErrPeerRejected), errors.Is(err, coordinator.ErrPermissionDenied):
		return exitDenied
	case errors.Is(err, admin.ErrUnsafeChange), errors.Is(err, coordinator.ErrNotMember),
		errors.Is(err, coordinator.ErrNotFound):
		return exitRefused
	case errors.Is(err, coordinator.ErrInvalid), errors.Is(err, transport.ErrInvalid):
		return exitUsage
	case errors.Is(err, coordinator.ErrUnavailable), errors.Is(err, context.DeadlineExceeded):
		return exitUnavailable
	}
	return exitFailure
}

var interruptSignals = []os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT}

func isInterrupt(s os.Signal) bool { return slices.Contains(interruptSignals, s) }

// notify is like signal.Notify, but leaves ignored signals ignored, as nohup requires.
func notify(c chan<- os.Signal, signals ...os.Signal) {
	for _, s := range signals {
		if !signal.Ignored(s) {
			signal.Notify(c, s)
		}
	}
}

func main() {
	exitIfReaper()
	ctx, cancel := context.WithCancelCause(context.Background())
	signals := make(chan os.Signal, 1)
	notify(signals, interruptSignals...)
	go func() {
		s := <-signals
		signal.Stop(signals)
		cause := interruptedBy(s.(syscall.Signal))
		cause.message = "interrupted"
		cancel(cause)
	}()
	exit := execute(ctx, os.Args[1:], os.Stdout, os.Stderr)
	if exit.signal != 0 {
		dieOf(exit.signal, exit.wholeGroup)
	}
	os.Exit(exit.code)
}

// cli holds the global flags and the output streams.
type cli struct {
	flags   *pflag.FlagSet
	cluster string
	timeout time.Duration
	output  string

	stdout, stderr io.Writer
	parsed         bool // the command line was accepted
	commandStarted bool // run has started its command, which decides what a signal means
}

// execute runs a command line, prints any error, and returns how the process should end.
func execute(ctx context.Context, args []string, stdout, stderr io.Writer) *exitError {
	c := &cli{stdout: stdout, stderr: stderr}
	root := c.rootCommand()
	root.SetArgs(args)
	cmd, err := root.ExecuteContextC(ctx)
	exit := &exitError{}
	if err != nil && !errors.As(err, &exit) {
		exit.code = exitCode(err)
	}
	if ctx.Err() != nil && !c.commandStarted {
		if cause := context.Cause(ctx); !errors.As(cause, &exit) {
			exit = &exitError{code: exitCode(cause)}
		}
	}
	if err == nil || err.Error() == "" {
		return exit
	}
	if !c.parsed {
		exit.code = exitUsage
	}
	if failure, ok := errors.AsType[*coordinator.Error](err); ok {
		err = failure.Err // omit the name of the Go method
	}
	if errors.Is(err, protocol.ErrNoMemberReached) {
		err = fmt.Errorf("%w, in %s", err, c.settingName(setting.Seeds))
	}
	c.logf("palisadectl: %s", abbreviate(err.Error()))
	if exit.code == exitUsage {
		c.logf("Run '%s --help' for usage.", cmd.CommandPath())
	}
	if (cmd.Name() == "run" || cmd.Name() == "acquire") && exit.code < exitLeaseLost {
		exit.code = exitRunFailure
	}
	return exit
}

func (c *cli) rootCommand() *cobra.Command {
	root := parentCommand("palisadectl", "Administer a Palisade cluster", c.statusCommand(), c.memberCommand(), c.recoverCommand(), c.tokensCommand(), c.autoRepairCommand(), c.lockCommand(), c.partitionsCommand(), c.clientCommand(), c.runCommand(), c.certsCommand(), c.versionCommand())
	root.Long = `Administer a Palisade cluster.

palisadectl connects as a client. Commands that change the cluster or revoke locks need
an admin certificate.

Each global flag defaults to an environment variable: PALISADE_ENDPOINTS for
--endpoints, PALISADE_COMMAND_TIMEOUT for --command-timeout, and so on.

Exit codes (run and lock acquire have their own):
  0      success
  1      other error
  2      invalid usage
  3      cluster unreachable or without a quorum
  4      connection rejected, admin certificate required, or denied by a policy
  5      membership change, recovery or revocation refused, detached lock ended,
         or set not running (partitions)
  6      cluster degraded (status), or owner missing or counts differ (partitions)
  7      membership change committed, but not finished
  8      another cluster has the same name (status)
  128+N  killed by signal N, as shells report it`
	root.Example = `  export PALISADE_ENDPOINTS=10.0.0.1:7400,10.0.0.2:7400
  export PALISADE_CACERT=certs/ca.pem
  export PALISADE_CERT=certs/admin-alice.pem PALISADE_KEY=certs/admin-alice.key
  palisadectl status`
	root.SilenceErrors, root.SilenceUsage = true, true
	root.SetOut(c.stdout)
	root.SetErr(c.stderr)
	version := root.Flags().Bool("version", false, "same as the version command")
	root.RunE = func(cmd *cobra.Command, _ []string) error {
		if *version {
			return c.showVersions(cmd.Context())
		}
		return cmd.Help()
	}
	f := root.PersistentFlags()
	c.flags = f
	f.StringSlice("endpoints", nil, "comma-separated `host:port` of one or more members")
	f.String("cluster", "", "cluster `name` (default: the name in the certificate)")
	f.String("cacert", "", "CA certificate `file`")
	f.String("cert", "", "client or admin certificate `file`")
	f.String("key", "", "private key `file`")
	f.StringSlice("member-names", nil, "`rules` for the DNS names or SPIFFE IDs of members, such as node-{name}.example.com; requires --cluster")
	f.StringSlice("client-names", nil, "`rules` that identify --cert as a client, such as {name}.apps.example.com")
	f.StringSlice("admin-names", nil, "`rules` that identify --cert as an administrator, such as {name}.ops.example.com")
	f.Bool("insecure", false, "connect without TLS; requires --cluster")
	f.DurationVar(&c.timeout, "command-timeout", 15*time.Second, "time limit for connecting and for each request")
	f.StringVarP(&c.output, "output", "o", "table", "output `format`: table or json")
	root.PersistentPreRunE = func(*cobra.Command, []string) error {
		if err := c.readGlobalFlags(); err != nil {
			return err
		}
		c.parsed = true
		return nil
	}
	return root
}

// parentCommand returns a command that only has subcommands. It is runnable because
// cobra would otherwise exit with 0 after an unknown subcommand.
func parentCommand(name, short string, children ...*cobra.Command) *cobra.Command {
	cmd := &cobra.Command{
		Use: name, Short: short, Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(children...)
	return cmd
}

// exactArgs is like cobra.ExactArgs, but its error names the arguments.
func exactArgs(n int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if len(args) != n {
			return fmt.Errorf("usage: %s", cmd.UseLine())
		}
		return nil
	}
}

// withClient calls fn with a client that may not have connected yet.
func (c *cli) withClient(ctx context.Context, fn func(*coordinator.Coordinator) error) error {
	cfg, err := c.clientConfig(ctx)
	if err != nil {
		return err
	}
	client, err := coordinator.Connect(ctx, cfg)
	if err != nil {
		return err
	}
	defer client.Close()
	return fn(client)
}

// retry calls fn until it succeeds, fails permanently or exceeds --command-timeout. The
// library's reads have shorter timeouts of their own.
func retry[T any](ctx context.Context, c *cli, fn func(context.Context) (T, error)) (T, error) {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	for {
		result, err := fn(ctx)
		if err == nil || exitCode(err) != exitUnavailable || !pause(ctx) {
			return result, err
		}
	}
}

// retryRemoval is like retry for a call that fails with ErrNotFound once it has taken effect. An
// attempt may take effect and still time out. The next one then finds nothing, which is a success.
func retryRemoval(ctx context.Context, c *cli, remove func(context.Context) error) error {
	mayBeApplied := false
	_, err := retry(ctx, c, func(ctx context.Context) (struct{}, error) {
		err := remove(ctx)
		if failure, ok := errors.AsType[*coordinator.Error](err); ok && failure.Outcome != coordinator.OutcomeNotApplied {
			mayBeApplied = true
		}
		return struct{}{}, err
	})
	if mayBeApplied && errors.Is(err, coordinator.ErrNotFound) {
		return nil
	}
	return err
}

// withOptionalTimeout is like context.WithTimeout, but zero means no limit.
func withOptionalTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if d == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, d)
}

// pause waits between two polls. It returns false if ctx is done.
func pause(ctx context.Context) bool {
	select {
	case <-ctx.Done():
	case <-time.After(200 * time.Millisecond):
	}
	return ctx.Err() == nil
}
