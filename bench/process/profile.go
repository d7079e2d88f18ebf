package process

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/pprof"
)

// profileEnv passes the profile directory to children.
const profileEnv = "PALISADE_BENCH_PROFILE"

// Profile writes a CPU profile to dir/name-PID.pprof until stop is called. Children
// that StartRole starts in the meantime write their own, named after their role,
// unless they are killed. Profile does nothing if dir is empty.
func Profile(dir, name string) (stop func() error, err error) {
	if dir == "" {
		return func() error { return nil }, nil
	}
	if dir, err = filepath.Abs(dir); err != nil {
		return nil, err
	}
	if err := errors.Join(os.MkdirAll(dir, 0o755), os.Setenv(profileEnv, dir)); err != nil {
		return nil, err
	}
	f, err := os.Create(filepath.Join(dir, fmt.Sprintf("%s-%d.pprof", name, os.Getpid())))
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(f); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return func() error {
		pprof.StopCPUProfile()
		return errors.Join(f.Close(), os.Unsetenv(profileEnv))
	}, nil
}
