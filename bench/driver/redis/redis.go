// Package redis benchmarks redsync on one Redis server with "appendfsync always"
// and one connection per worker. These locks are not replicated and have no
// fencing tokens, so they serve only as a reference. Waiters do not queue; they
// retry after 50 to 250 ms, redsync's default.
package redis

import (
	"context"
	"errors"
	"math"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	goredis9 "github.com/redis/go-redis/v9"

	"github.com/palisade-go/palisade/bench/driver"
	"github.com/palisade-go/palisade/bench/driver/single"
	"github.com/palisade-go/palisade/bench/loadgen"
)

const program = "redis-server"

// Driver starts a Redis server.
type Driver struct{}

// Name implements driver.Driver.
func (Driver) Name() string { return "redis" }

// Version implements driver.Driver.
func (Driver) Version() string {
	output, err := exec.Command(program, "--version").Output()
	if err != nil {
		return "unknown"
	}
	for _, word := range strings.Fields(string(output)) {
		if version, found := strings.CutPrefix(word, "v="); found {
			return version
		}
	}
	return "unknown"
}

// Missing implements driver.Driver.
func (Driver) Missing() string {
	if _, err := exec.LookPath(program); err != nil {
		return "not installed (apt-get install --no-install-recommends redis-server)"
	}
	return ""
}

// Open implements driver.Driver.
func (p Driver) Open(ctx context.Context, s driver.Config) (driver.Cluster, error) {
	start := func(port int) (*exec.Cmd, error) {
		return exec.Command(program, "--port", strconv.Itoa(port),
			"--bind", "127.0.0.1", "--save", "", "--appendonly", "yes", "--appendfsync", "always"), nil
	}
	return single.Program{Name: p.Name(), Command: start, Dial: Dial, Stop: syscall.SIGTERM}.Open(ctx, s.Dir)
}

// locker implements loadgen.Locker with a dedicated connection.
type locker struct {
	client *goredis9.Client
	sync   *redsync.Redsync
	ttl    time.Duration
	held   []*redsync.Mutex
}

// Dial returns a locker connected to the server at address.
func Dial(ctx context.Context, address string, ttl time.Duration) (loadgen.Locker, error) {
	client := goredis9.NewClient(&goredis9.Options{Addr: address, PoolSize: 1})
	if err := client.Ping(ctx).Err(); err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return &locker{client: client, sync: redsync.New(goredis.NewPool(client)), ttl: ttl}, nil
}

// Acquire locks the keys sequentially, retrying until ctx is done.
func (l *locker) Acquire(ctx context.Context, keys []string) error {
	for _, key := range keys {
		mutex := l.sync.NewMutex(key, redsync.WithExpiry(l.ttl), redsync.WithTries(math.MaxInt32))
		if err := mutex.LockContext(ctx); err != nil {
			return err
		}
		l.held = append(l.held, mutex)
	}
	return nil
}

func (l *locker) Release(ctx context.Context) error {
	var errs []error
	for _, mutex := range slices.Backward(l.held) {
		ok, err := mutex.UnlockContext(ctx)
		if err == nil && !ok {
			err = errors.New("lock no longer held")
		}
		errs = append(errs, err)
	}
	l.held = l.held[:0]
	return errors.Join(errs...)
}

func (l *locker) Close() error { return l.client.Close() }
