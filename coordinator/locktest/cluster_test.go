package locktest_test

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// waitTimeout bounds every wait.
const waitTimeout = 3 * time.Minute

// inBubble runs test in virtual time, in parallel with other tests.
func inBubble(t *testing.T, test func(*testing.T)) {
	t.Parallel()
	synctest.Test(t, test)
}

// runInBubble is like t.Run, but calls test through inBubble.
func runInBubble(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { inBubble(t, test) })
}

func testContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	t.Cleanup(cancel)
	return ctx
}

func TestNew(t *testing.T) {
	t.Parallel()
	for _, nodes := range []int{1, 3, 4, 7} {
		runInBubble(t, fmt.Sprintf("%d nodes", nodes), func(t *testing.T) {
			c := locktest.New(t, nodes)
			require.Len(t, c.Nodes(), nodes)
			for i := 1; i <= nodes; i++ {
				require.Equal(t, i, c.Node(i).ID())
				require.True(t, c.Node(i).Running())
				require.DirExists(t, c.Node(i).Dir())
				require.NoError(t, testcluster.CheckCaughtUp(c.Node(i).Coordinator()))
			}
			lease, err := c.Node(nodes).Coordinator().Acquire(testContext(t), "key")
			require.NoError(t, err)
			require.True(t, lease.Held())
		})
	}
	runInBubble(t, "invalid size", func(t *testing.T) {
		for _, nodes := range []int{-1, 0, 2, 65} {
			require.Contains(t, runWithFakeT(t, func(t testing.TB) { locktest.New(t, nodes) }).text(), "1, or 3 to 63, nodes")
		}
	})
	runInBubble(t, "nil option", func(t *testing.T) {
		require.Contains(t, runWithFakeT(t, func(t testing.TB) { locktest.New(t, 1, nil) }).text(), "option 0 is nil")
	})
	runInBubble(t, "invalid config", func(t *testing.T) {
		r := runWithFakeT(t, func(t testing.TB) {
			locktest.New(t, 3, locktest.WithConfig(func(node int, cfg *member.Config) {
				if node == 2 {
					cfg.TTL = 1
				}
			}))
		})
		require.True(t, r.Failed())
		require.Contains(t, r.text(), "open node 2")
		require.Contains(t, r.text(), "TTL")
	})
	runInBubble(t, "clusters are independent", func(t *testing.T) {
		one, two := locktest.New(t, 1), locktest.New(t, 1)
		ctx := testContext(t)
		_, err := one.Node(1).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
		_, err = two.Node(1).Coordinator().Acquire(ctx, "key")
		require.NoError(t, err)
	})
}

func TestCluster_NodeAndString(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := locktest.New(t, 1)
		require.Contains(t, runWithFakeT(t, func(t testing.TB) { locktest.New(t, 1).Node(2) }).text(), "no node 2 in a cluster of 1")
		require.Equal(t, "node 1 running", c.String())
		c.Node(1).Kill()
		require.Equal(t, "node 1 stopped", c.String())
	})
}

func TestCluster_AddNode(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, ctx := locktest.New(t, 3), testContext(t)
		operator, key := c.Node(2).Coordinator(), c.KeyIn(member.DefaultGroups, "key")
		// The cluster's group count applies, whatever a joining node is configured with.
		for _, groups := range []int{1, 2 * member.DefaultGroups} {
			c.AddNode(func(cfg *member.Config) { cfg.Groups = groups })
			require.NoError(t, c.WaitEqualDumps(ctx))
		}
		require.NoError(t, admin.Resize(ctx, operator, 4))
		require.NoError(t, c.WaitAvailable(ctx))
		require.NoError(t, admin.RemoveMember(ctx, operator, 1))
		require.NoError(t, c.Await(ctx, "the removal", func() bool {
			require.NoError(t, c.WaitAvailable(ctx))
			return c.Node(1).Coordinator().Status().Member.Spare && len(c.Dumps(member.DefaultGroups)) == 4
		}))
		require.NoError(t, c.WaitAvailable(ctx))
		require.NoError(t, c.MoveLeader(ctx, key, 4))
		require.NoError(t, c.WaitEqualDumps(ctx))
	})
}

func TestOptions(t *testing.T) {
	t.Parallel()
	runInBubble(t, "WithConfig", func(t *testing.T) {
		c := locktest.New(t, 1,
			locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Groups = 1; cfg.Limits.MaxKeys = 5 }),
			locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Groups = 2 }))
		require.Len(t, c.Node(1).Coordinator().Status().Groups, 2)
		c.Node(1).Restart()
		_, err := c.Node(1).Coordinator().TryAcquireAll(testContext(t), []string{"a", "b", "c", "d", "e", "f"})
		require.ErrorIs(t, err, coordinator.ErrInvalid)
	})
	runInBubble(t, "WithLogger", func(t *testing.T) {
		var log bytes.Buffer
		locktest.New(t, 1, locktest.WithLogger(slog.New(slog.NewTextHandler(&log, nil))),
			locktest.WithConfig(func(_ int, cfg *member.Config) {
				cfg.Logger.Info("test message")
				cfg.Logger = nil
			}))
		require.Contains(t, log.String(), "test message")
	})
	runInBubble(t, "WithSnapshotEntries", func(t *testing.T) {
		c := locktest.New(t, 3, locktest.WithSnapshotEntries(20))
		ctx := testContext(t)
		c.Node(3).Kill()
		for range 100 {
			lease, err := c.Node(1).Coordinator().Acquire(ctx, "key")
			require.NoError(t, err)
			require.NoError(t, lease.Release(ctx))
			synctest.Wait() // for the snapshots that truncate the log, which the writes could outrun
		}
		require.NotZero(t, c.Stats().SnapshotsCreated)
		c.Node(3).Restart()
		require.NoError(t, c.WaitAvailable(ctx))
		require.NotZero(t, c.Node(3).Stats().SnapshotsInstalled)
		require.NoError(t, c.WaitEqualDumps(ctx))
	})
}

func TestWithTCP_RunsCluster(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	c := locktest.New(t, 3, locktest.WithTCP())
	ctx := testContext(t)
	first, err := c.Node(1).Coordinator().Acquire(ctx, "key", coordinator.WithTTL(member.DefaultMaxTTL))
	require.NoError(t, err)
	_, err = c.Node(2).Coordinator().Acquire(ctx, "key", coordinator.WithWaitTimeout(member.DefaultElectionTimeout))
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.NoError(t, first.Release(ctx))
	c.Node(3).Kill()
	second, err := c.Node(2).Coordinator().Acquire(ctx, "key")
	require.NoError(t, err)
	require.Greater(t, second.Token(), first.Token())
	c.Node(3).Restart()
	require.NoError(t, c.WaitAvailable(ctx))
	require.NoError(t, c.WaitEqualDumps(ctx))
}

func TestWithTCP_RejectsNetworkFaults(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	methods := map[string]func(*locktest.Cluster){
		"Partition": func(c *locktest.Cluster) { c.Partition(1, 1) },
		"BlackHole": func(c *locktest.Cluster) { c.BlackHole(1, 1) },
		"Delay":     func(c *locktest.Cluster) { c.Delay(1, 1, 0, 0) },
		"Drop":      func(c *locktest.Cluster) { c.Drop(1, 1, 1) },
		"Isolate":   func(c *locktest.Cluster) { c.Isolate(1) },
		"Heal":      func(c *locktest.Cluster) { c.Heal() },
		"Traffic":   func(c *locktest.Cluster) { c.Traffic(1, 1) },
	}
	for name, call := range methods {
		r := runWithFakeT(t, func(t testing.TB) { call(locktest.New(t, 1, locktest.WithTCP())) })
		require.Contains(t, r.text(), name+" requires the in-memory network")
	}
}

func TestWithTCP_RejectedInBubble(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := runWithFakeT(t, func(t testing.TB) { locktest.New(t, 1, locktest.WithTCP()) })
		require.Contains(t, r.text(), "WithTCP cannot be used in a synctest bubble")
	})
}

func TestCleanup_PrintsSeedAndLogsOnFailure(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := runWithFakeT(t, func(t testing.TB) {
			c := locktest.New(t, 1, locktest.WithSeed(4711), locktest.WithConfig(func(_ int, cfg *member.Config) {
				cfg.Logger.Info("test message")
			}))
			c.Node(1).Kill()
			t.Errorf("this test fails")
		})
		require.Contains(t, r.text(), "WithSeed(4711)")
		require.Contains(t, r.text(), "test message")

		r = runWithFakeT(t, func(t testing.TB) { locktest.New(t, 1, locktest.WithSeed(4711)) })
		require.False(t, r.Failed())
		require.NotContains(t, r.text(), "4711")
	})
}

func TestCleanup_StopsPartitionedNodes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		r := runWithFakeT(t, func(t testing.TB) {
			c := locktest.New(t, 3)
			if _, err := c.Node(1).Coordinator().Acquire(context.Background(), "key"); err != nil {
				t.Errorf("acquire: %v", err)
			}
			c.Isolate(1)
			c.Partition(2, 3)
			c.Node(3).Close()
		})
		require.False(t, r.Failed(), r.text())
	})
}

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	goleak.VerifyTestMain(m)
}

// fakeT records failures and log output, for testing how locktest fails a test.
// The embedded TB is nil, so calling any other method panics.
type fakeT struct {
	testing.TB
	outer *testing.T

	mu       sync.Mutex
	failed   bool
	logs     []string
	cleanups []func()
}

// runWithFakeT runs test and its cleanup functions.
func runWithFakeT(t *testing.T, test func(testing.TB)) *fakeT {
	t.Helper()
	r := &fakeT{outer: t}
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer r.cleanUp()
		test(r)
	}()
	<-done
	return r
}

func (r *fakeT) cleanUp() {
	for _, cleanup := range slices.Backward(r.cleanups) {
		cleanup()
	}
}

// text returns the log output.
func (r *fakeT) text() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Join(r.logs, "\n")
}

func (r *fakeT) record(failed bool, format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failed = r.failed || failed
	r.logs = append(r.logs, fmt.Sprintf(format, args...))
}

func (r *fakeT) Helper() {}

func (r *fakeT) Logf(format string, args ...any) { r.record(false, format, args...) }

func (r *fakeT) Errorf(format string, args ...any) { r.record(true, format, args...) }

func (r *fakeT) Fatalf(format string, args ...any) {
	r.record(true, format, args...)
	runtime.Goexit()
}

func (r *fakeT) Failed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failed
}

func (r *fakeT) Cleanup(f func()) { r.cleanups = append(r.cleanups, f) }

func (r *fakeT) TempDir() string {
	dir, err := os.MkdirTemp(r.outer.TempDir(), "")
	require.NoError(r.outer, err)
	return dir
}

func TestNew_HasProductionDefaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
			require.Equal(t, member.Config{
				Dir: cfg.Dir, Storage: cfg.Storage, Cluster: cfg.Cluster, Seeds: cfg.Seeds, Advertise: cfg.Advertise, Size: 1, TLS: cfg.TLS, Logger: cfg.Logger,
			}, *cfg)
		}))
		client := c.AddClient(func(cfg *coordinator.ClientConfig) { require.Zero(t, cfg.TTL) }).Coordinator()
		for _, ttl := range []time.Duration{time.Second, 5 * time.Minute} {
			_, err := client.Acquire(t.Context(), "key", coordinator.WithTTL(ttl))
			require.ErrorIs(t, err, coordinator.ErrInvalid)
		}
		lease, err := client.Acquire(t.Context(), "key")
		require.NoError(t, err)
		require.ErrorIs(t, client.Revoke(t.Context(), "key", lease.Token(), "test"), coordinator.ErrPermissionDenied)
		require.NoError(t, c.AddAdmin().Coordinator().Revoke(t.Context(), "key", lease.Token(), "test"))
	})
}

func TestMoveLeader_IsNotUndone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 3)
		for id := 1; id <= 2; id++ {
			require.NoError(t, c.MoveLeader(t.Context(), c.KeyIn(id, "key"), id))
		}
		time.Sleep(2 * time.Minute)
		for id := 1; id <= 2; id++ {
			require.Equal(t, id, c.Leader(c.KeyIn(id, "key")))
		}
	})
}

func TestNew_IgnoresEnvironment(t *testing.T) {
	t.Setenv("PALISADE_SEEDS", "ledger:7400")
	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, locktest.New(t, 1).Node(1).Coordinator().Available())
	})
}
