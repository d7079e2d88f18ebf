package process

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"
)

// delayedEnv is set in a process that DelaySyncs has restarted.
const delayedEnv = "PALISADE_BENCH_SYNCS_DELAYED"

// DelaySyncs adds delay to every fsync and fdatasync of this process and its descendants. It restarts
// the program under strace with the same arguments, and returns nil only in the new process, or if delay is 0.
func DelaySyncs(delay time.Duration) error {
	if delay == 0 || os.Getenv(delayedEnv) != "" {
		return nil
	}
	if delay < time.Microsecond {
		return errors.New("must be 0, or at least 1us")
	}
	strace, err := exec.LookPath("strace")
	if err != nil {
		return fmt.Errorf("%w (apt-get install strace)", err)
	}
	program, err := os.Executable()
	if err != nil {
		return err
	}
	args := []string{
		strace, "--follow-forks", "--output", os.DevNull,
		"--daemonize",   // the program keeps this process ID, and so receives its signals
		"--seccomp-bpf", // most other system calls are not stopped
		"--trace=fsync,fdatasync",
		fmt.Sprint("--inject=fsync,fdatasync:delay_enter=", delay.Microseconds()),
		program,
	}
	return syscall.Exec(strace, append(args, os.Args[1:]...), append(os.Environ(), delayedEnv+"=1"))
}
