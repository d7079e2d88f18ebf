// Package runner runs an example as child processes and controls them
// through standard input, standard output and signals.
package runner

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const childEnv = "PALISADE_EXAMPLE_CHILD"

const (
	readyTimeout = 30 * time.Second // for a node to print "ready"
	demoTimeout  = 3 * time.Minute
)

// IsChild reports whether a Cluster started this process. A test binary checks it
// in TestMain and calls main instead of running the tests.
func IsChild() bool { return os.Getenv(childEnv) != "" }

// Members is the number of members. They are nodes 1, 2 and 3.
const Members = 3

// Clients returns the node numbers of n clients, which follow those of the members.
func Clients(n int) (nodes []int) {
	for i := range n {
		nodes = append(nodes, Members+1+i)
	}
	return nodes
}

// Label returns the name under which a node appears in the output.
func Label(node int) string {
	if node > Members {
		return fmt.Sprintf("client %d", node-Members)
	}
	return fmt.Sprintf("node %d", node)
}

// Cluster controls one process per node. After the first error its methods do
// nothing, and Close returns that error. It is not safe for concurrent use.
type Cluster struct {
	// Dir is a temporary directory shared by the nodes. Close removes it.
	Dir string

	ctx    context.Context
	cancel context.CancelFunc
	out    io.Writer
	addrs  []string
	procs  map[int]*process
	err    error
}

type process struct {
	cmd    *exec.Cmd
	stdin  io.WriteCloser
	stdout *bufio.Scanner
}

// New returns a cluster with no running nodes that prints its progress to out.
// All processes are killed when ctx is done, or after three minutes.
func New(ctx context.Context, out io.Writer) (*Cluster, error) {
	addrs, err := FreeAddrs(Members)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "palisade-example-")
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, demoTimeout)
	return &Cluster{Dir: dir, ctx: ctx, cancel: cancel, out: out, addrs: addrs, procs: map[int]*process{}}, nil
}

// Do calls step and records its error, unless an earlier step has failed.
func (c *Cluster) Do(step func() error) {
	if c.err == nil {
		c.err = step()
	}
}

// Heading prints a section heading.
func (c *Cluster) Heading(text string) {
	if c.err == nil {
		fmt.Fprintf(c.out, "\n# %s\n", text)
	}
}

// Summarize calls steps and prints summary instead of their output, unless they fail.
func (c *Cluster) Summarize(summary string, steps func()) {
	var details strings.Builder
	out := c.out
	c.out = &details
	steps()
	c.out = out
	if c.err != nil {
		fmt.Fprint(out, details.String())
		return
	}
	fmt.Fprintln(out, summary)
}

// Start runs the current executable with the flags -node, -dir and -addrs for each
// node, and waits until each has printed "ready". If a node takes 30 seconds for that, Start
// fails and kills all nodes.
func (c *Cluster) Start(nodes ...int) {
	for _, node := range nodes {
		c.Do(func() error { return c.start(node) })
	}
	for _, node := range nodes {
		timer := time.AfterFunc(readyTimeout, c.cancel)
		c.Expect(node, "ready")
		if !timer.Stop() {
			c.err = fmt.Errorf("%s was not ready after %v", Label(node), readyTimeout)
		}
	}
}

func (c *Cluster) start(node int) error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(c.ctx, exe, "-node", strconv.Itoa(node), "-dir", c.Dir, "-addrs", strings.Join(c.addrs, ","))
	cmd.Env = append(os.Environ(), childEnv+"=1")
	cmd.Stderr = os.Stderr
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	c.procs[node] = &process{cmd, stdin, bufio.NewScanner(stdout)}
	return nil
}

// Send writes a command to a node and waits for the reply, as Expect does.
func (c *Cluster) Send(node int, command, reply string) {
	c.Do(func() error {
		fmt.Fprintf(c.out, "%s> %s\n", Label(node), command)
		_, err := fmt.Fprintln(c.procs[node].stdin, command)
		return err
	})
	c.Expect(node, reply)
}

// Expect prints a node's output up to the first line that starts with prefix. It
// fails if the node first exits or prints a line that starts with "error".
func (c *Cluster) Expect(node int, prefix string) {
	c.Do(func() error {
		for lines := c.procs[node].stdout; lines.Scan(); {
			fmt.Fprintf(c.out, "%s: %s\n", Label(node), lines.Text())
			if strings.HasPrefix(lines.Text(), prefix) {
				return nil
			}
			if strings.HasPrefix(lines.Text(), "error") {
				break
			}
		}
		return errors.Join(fmt.Errorf("%s did not print %q", Label(node), prefix), c.ctx.Err())
	})
}

// Stop closes a node's standard input, and waits for the node to exit without an error.
func (c *Cluster) Stop(node int) {
	c.Do(func() error {
		fmt.Fprintf(c.out, "stopping %s\n", Label(node))
		return errors.Join(c.procs[node].stdin.Close(), c.wait(node))
	})
}

// Addrs returns the addresses of the members.
func (c *Cluster) Addrs() []string { return c.addrs }

// Kill sends SIGKILL to a node and waits for it to exit.
func (c *Cluster) Kill(node int) {
	c.signal(node, syscall.SIGKILL, "SIGKILL")
	c.Do(func() error {
		_ = c.wait(node) // reports the signal
		return nil
	})
}

func (c *Cluster) signal(node int, sig os.Signal, name string) {
	c.Do(func() error {
		fmt.Fprintf(c.out, "sending %s to %s\n", name, Label(node))
		return c.procs[node].cmd.Process.Signal(sig)
	})
}

func (c *Cluster) wait(node int) error {
	defer delete(c.procs, node)
	return c.procs[node].cmd.Wait()
}

// Close kills the remaining nodes, removes Dir and returns the first error.
func (c *Cluster) Close() error {
	c.cancel()
	for node := range c.procs {
		_ = c.wait(node) // reports the signal
	}
	return errors.Join(c.err, os.RemoveAll(c.Dir))
}

// Commands returns the lines of standard input, and a context that is canceled at
// end of input so that a node exits when its parent dies.
func Commands(ctx context.Context) (context.Context, <-chan string) {
	ctx, cancel := context.WithCancel(ctx)
	commands := make(chan string)
	go func() {
		defer cancel()
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			select {
			case commands <- lines.Text():
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, commands
}

// FreeAddrs returns n unused loopback addresses. Their ports are below the
// ephemeral range, so an outgoing connection cannot take one while its node is down.
func FreeAddrs(n int) ([]string, error) {
	var addrs []string
	for try := 0; len(addrs) < n; try++ {
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", 30_100+rand.IntN(2_500)))
		if err != nil && try < n+100 {
			continue // the port is probably in use
		}
		if err != nil {
			return nil, err
		}
		defer l.Close() // keep it open so that the addresses are distinct
		addrs = append(addrs, l.Addr().String())
	}
	return addrs, nil
}
