package raftdir

import (
	"errors"
	"os"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// underHostName runs call on a thread with its own UTS namespace and host name.
func underHostName(t *testing.T, name string, call func() error) error {
	result := make(chan error, 1)
	skip := make(chan error, 1)
	go func() {
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		if err := unix.Unshare(unix.CLONE_NEWUTS); err != nil {
			skip <- err
			return
		}
		if err := unix.Sethostname([]byte(name)); err != nil {
			result <- err
			return
		}
		if host, err := os.Hostname(); err != nil || host != name {
			result <- errors.Join(err, errors.New("the host name is "+host))
			return
		}
		result <- call()
	}()
	select {
	case err := <-skip:
		t.Skipf("cannot create a UTS namespace: %v", err)
		return nil
	case err := <-result:
		return err
	}
}

func TestPreflight_HostName(t *testing.T) {
	for name, want := range map[string]error{"lock": ErrHostName, "..": ErrHostName, "app-0": nil} {
		require.ErrorIs(t, underHostName(t, name, Preflight), want)
	}
}
