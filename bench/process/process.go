// Package process starts and monitors the benchmark's child processes. A child is
// either an external program or this executable serving RPCs on an inherited
// socket. The kernel kills all children when the benchmark exits.
package process

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

const stopTimeout = 30 * time.Second

// Process is a child process.
type Process struct {
	name   string
	cmd    *exec.Cmd
	client *rpc.Client // nil for an external program
	exited chan struct{}
	log    string
}

// Start runs cmd in dir and appends its output to dir/name.log.
func Start(dir, name string, cmd *exec.Cmd) (*Process, error) {
	log, err := os.OpenFile(filepath.Join(dir, name+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Dir, cmd.Stdout, cmd.Stderr = dir, log, log
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Pdeathsig = syscall.SIGKILL
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p := &Process{name: name, cmd: cmd, exited: make(chan struct{}), log: log.Name()}
	go func() {
		defer close(p.exited)
		_ = cmd.Wait() // callers report unexpected exits through OutputError
	}()
	return p, nil
}

// StartRole runs this executable as a child that serves role. See Serve.
func StartRole(dir, name, role string) (*Process, error) {
	program, err := os.Executable()
	if err != nil {
		return nil, err
	}
	return StartRoleOf(program, dir, name, role)
}

// StartRoleOf is like StartRole for another build of this program.
func StartRoleOf(program, dir, name, role string) (*Process, error) {
	parent, child, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer child.Close()
	cmd := exec.Command(program)
	cmd.Env = append(os.Environ(), roleEnv+"="+role)
	cmd.ExtraFiles = []*os.File{child}
	p, err := Start(dir, name, cmd)
	if err != nil {
		return nil, errors.Join(err, parent.Close())
	}
	p.client = rpc.NewClient(parent)
	return p, nil
}

// socketPair returns the parent's and the child's end of a connection.
func socketPair() (net.Conn, *os.File, error) {
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	if err != nil {
		return nil, nil, fmt.Errorf("socketpair: %w", err)
	}
	parent := os.NewFile(uintptr(fds[0]), "parent")
	defer parent.Close()
	child := os.NewFile(uintptr(fds[1]), "child")
	conn, err := net.FileConn(parent)
	if err != nil {
		return nil, nil, errors.Join(err, child.Close())
	}
	return conn, child, nil
}

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Exited returns a channel that is closed when the process exits.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// Log returns the path of the process's output file.
func (p *Process) Log() string { return p.log }

// Call makes an RPC to a process started by StartRole. It blocks until the reply
// arrives or ctx is done.
func (p *Process) Call(ctx context.Context, method string, args, reply any) error {
	call := p.client.Go(serviceName+"."+method, args, reply, make(chan *rpc.Call, 1))
	select {
	case <-call.Done:
		if call.Error != nil {
			return fmt.Errorf("%s: %s: %w", p.name, method, call.Error)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%s: %s: %w", p.name, method, context.Cause(ctx))
	}
}

// Kill sends SIGKILL and waits for the process to exit. It returns nil if the
// process has already exited.
func (p *Process) Kill() error {
	if err := p.cmd.Process.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("kill %s: %w", p.name, err)
	}
	<-p.exited
	if p.client != nil {
		_ = p.client.Close()
	}
	return nil
}

// Stop closes the RPC connection, or sends signal to an external program, and
// waits for the process to exit. After 30 seconds, it kills the process and
// returns an error.
func (p *Process) Stop(signal syscall.Signal) error {
	if p.client != nil {
		_ = p.client.Close()
	} else if err := p.cmd.Process.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s: %w", p.name, err)
	}
	timer := time.NewTimer(stopTimeout)
	defer timer.Stop()
	select {
	case <-p.exited:
		return nil
	case <-timer.C:
		return errors.Join(fmt.Errorf("%s did not exit within %v", p.name, stopTimeout), p.Kill())
	}
}

// PIDs returns the IDs of the processes.
func PIDs(list []*Process) []int {
	var pids []int
	for _, p := range list {
		pids = append(pids, p.PID())
	}
	return pids
}

// StopAll stops all non-nil processes concurrently and waits for them to exit.
func StopAll(list []*Process, signal syscall.Signal) error {
	errs := make(chan error, len(list))
	for _, p := range list {
		go func() {
			if p == nil {
				errs <- nil
				return
			}
			errs <- p.Stop(signal)
		}()
	}
	var all []error
	for range list {
		all = append(all, <-errs)
	}
	return errors.Join(all...)
}

const maxOutputBytes = 2000

// OutputError returns an error that contains the end of the process's output, to
// explain an unexpected exit.
func (p *Process) OutputError() error {
	text, err := os.ReadFile(p.log)
	if err != nil {
		return fmt.Errorf("read output of %s: %w", p.name, err)
	}
	text = bytes.TrimSpace(text)
	if len(text) == 0 {
		return errors.New("no output")
	}
	return fmt.Errorf("output: %s", text[max(len(text)-maxOutputBytes, 0):])
}
