package driver

import (
	"context"
	"errors"
	"math"
	"math/rand/v2"
	"os/exec"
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
// retry after 50 to 250 ms, redsync's default, or after redisSetBackoff if they want several keys.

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
	for word := range strings.FieldsSeq(string(output)) {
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

// redisSetBackoff returns a random delay whose limit doubles from 2 to 32 ms. With redsync's
// default, a worker would keep its first keys for 150 ms on average whenever the next one is taken,
// even if that is released after 5 ms.
func redisSetBackoff(tries int) time.Duration {
	const maxDoublings = 5
	return rand.N(time.Millisecond << min(tries, maxDoublings))
}

// Acquire locks the keys sequentially, retrying until ctx is done.
func (l *redisLocker) Acquire(ctx context.Context, keys []string) error {
	options := []redsync.Option{redsync.WithExpiry(l.ttl), redsync.WithTries(math.MaxInt32)}
	if len(keys) > 1 {
		options = append(options, redsync.WithRetryDelayFunc(redisSetBackoff))
	}
	for _, key := range keys {
		mutex := l.sync.NewMutex(key, options...)
		if err := mutex.LockContext(ctx); err != nil {
			return err
		}
		l.held = append(l.held, mutex)
	}
	return nil
}

// redisUnlock deletes the keys that still have the given values, and returns their number.
var redisUnlock = goredis9.NewScript(`
	local deleted = 0
	for i, key in ipairs(KEYS) do
		if redis.call("GET", key) == ARGV[i] then
			deleted = deleted + redis.call("DEL", key)
		end
	end
	return deleted`)

// Release deletes all keys in one call. Mutex.Unlock would need a sync for each.
func (l *redisLocker) Release(ctx context.Context) error {
	var keys []string
	var values []any
	for _, mutex := range l.held {
		keys = append(keys, mutex.Name())
		values = append(values, mutex.Value())
	}
	l.held = l.held[:0]
	deleted, err := redisUnlock.Run(ctx, l.client, keys, values...).Int()
	if err == nil && deleted < len(keys) {
		return errors.New("lock no longer held")
	}
	return err
}

func (l *redisLocker) Close() error { return l.client.Close() }
