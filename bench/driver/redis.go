package driver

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

	"github.com/palisade-go/palisade/bench/loadgen"
)

// This file benchmarks redsync on one Redis server with "appendfsync always"
// and one connection per worker. These locks are not replicated and have no
// fencing tokens, so they serve only as a reference. Waiters do not queue; they
// retry after 50 to 250 ms, redsync's default.

const redisProgram = "redis-server"

// Redis starts a Redis server.
type Redis struct{}

// Name implements Driver.
func (Redis) Name() string { return "redis" }

// Version implements Driver.
func (Redis) Version() string {
	output, err := exec.Command(redisProgram, "--version").Output()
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

// Missing implements Driver.
func (Redis) Missing() string {
	if _, err := exec.LookPath(redisProgram); err != nil {
		return "not installed (apt-get install --no-install-recommends redis-server)"
	}
	return ""
}

// Open implements Driver.
func (p Redis) Open(ctx context.Context, s Config) (Cluster, error) {
	start := func(port int) (*exec.Cmd, error) {
		return exec.Command(redisProgram, "--port", strconv.Itoa(port),
			"--bind", "127.0.0.1", "--save", "", "--appendonly", "yes", "--appendfsync", "always"), nil
	}
	return serverProgram{Name: p.Name(), Command: start, Dial: dialRedis, Stop: syscall.SIGTERM}.Open(ctx, s.Dir)
}

// redisLocker implements loadgen.Locker with a dedicated connection.
type redisLocker struct {
	client *goredis9.Client
	sync   *redsync.Redsync
	ttl    time.Duration
	held   []*redsync.Mutex
}

// dialRedis returns a locker connected to the server at address.
func dialRedis(ctx context.Context, address string, ttl time.Duration) (loadgen.Locker, error) {
	client := goredis9.NewClient(&goredis9.Options{Addr: address, PoolSize: 1})
	if err := client.Ping(ctx).Err(); err != nil {
		return nil, errors.Join(err, client.Close())
	}
	return &redisLocker{client: client, sync: redsync.New(goredis.NewPool(client)), ttl: ttl}, nil
}

// Acquire locks the keys sequentially, retrying until ctx is done.
func (l *redisLocker) Acquire(ctx context.Context, keys []string) error {
	for _, key := range keys {
		mutex := l.sync.NewMutex(key, redsync.WithExpiry(l.ttl), redsync.WithTries(math.MaxInt32))
		if err := mutex.LockContext(ctx); err != nil {
			return err
		}
		l.held = append(l.held, mutex)
	}
	return nil
}

func (l *redisLocker) Release(ctx context.Context) error {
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

func (l *redisLocker) Close() error { return l.client.Close() }
