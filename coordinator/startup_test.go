package coordinator_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

const (
	waitingMessage   = "waiting for the cluster"
	availableMessage = "no longer waiting for the cluster; available"

	firstWarningBy = 3*time.Second + time.Millisecond
)

// startupLog collects the records of one process.
type startupLog struct{ testutil.Buffer }

type startupRecord struct{ Level, Msg, Cause, Peers string }

func (l *startupLog) logger() *slog.Logger { return slog.New(slog.NewJSONHandler(l, nil)) }

// records returns the records that have a message.
func (l *startupLog) records(t *testing.T, message string) (found []startupRecord) {
	t.Helper()
	synctest.Wait()
	for line := range strings.Lines(l.String()) {
		if strings.Contains(line, fmt.Sprintf(`"msg":%q`, message)) {
			var r startupRecord
			require.NoError(t, json.Unmarshal([]byte(line), &r))
			found = append(found, r)
		}
	}
	return found
}

// firstWarning waits for the first warning of a process that has just started.
func (l *startupLog) firstWarning(t *testing.T) startupRecord {
	t.Helper()
	time.Sleep(firstWarningBy)
	found := l.records(t, waitingMessage)
	require.Len(t, found, 1, l.String())
	t.Log(found[0])
	return found[0]
}

// requireEnd checks that the end of the wait is logged once c has caught up, and nothing after it.
func (l *startupLog) requireEnd(t *testing.T, c *coordinator.Coordinator) {
	t.Helper()
	require.Eventually(t, func() bool { return testcluster.CheckCaughtUp(c) == nil }, time.Minute, 100*time.Millisecond)
	time.Sleep(time.Second)
	require.Equal(t, []startupRecord{{Level: "WARN", Msg: availableMessage}}, l.records(t, availableMessage))
	_, after, _ := strings.Cut(l.String(), availableMessage)
	require.NotContains(t, after, waitingMessage)
}

func TestStartup_NewMemberLogsMissingPeers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := harness.New(t, 3, oneGroup, harness.DefaultTimeouts, harness.Stopped)
		var log startupLog
		c := cluster.Node(1).Start(func(cfg *member.Config) { cfg.Logger = log.logger() })
		first := log.firstWarning(t)
		require.Contains(t, first.Cause, "no running cluster yet")
		require.Regexp(t, `^seed node-2:7400: .*refused.*; seed node-3:7400: .*refused`, first.Peers)

		cluster.Node(2).Start()
		time.Sleep(191 * time.Second)
		warnings := log.records(t, waitingMessage)
		require.Len(t, warnings, 6, "after 3, 13, 33, 73, 133 and 193 seconds")
		require.Regexp(t, `^seed node-3:7400: [^;]*$`, warnings[5].Peers)

		cluster.Node(3).Start()
		log.requireEnd(t, c)
	})
}

func TestStartup_AllowsLongerForElection(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		cluster := harness.New(t, 3, oneGroup, harness.DefaultTimeouts, harness.Stopped)
		var log startupLog
		for id := range 3 {
			// Without a delay, a node could dial another before this loop has started it, and warn
			// of the refusal.
			cluster.Delay(id+1, (id+1)%3+1, time.Millisecond, time.Millisecond)
			cluster.Delay(id+1, (id+2)%3+1, time.Millisecond, time.Millisecond)
			cluster.Node(id + 1).Start(func(cfg *member.Config) {
				cfg.ElectionTimeout = time.Minute
				cfg.TTL = 4 * time.Minute
				cfg.MaxTTL = cfg.TTL
				cfg.Logger = log.logger()
			})
		}
		time.Sleep(9 * time.Second)
		require.Empty(t, log.records(t, waitingMessage))
		time.Sleep(2 * time.Second)
		require.Len(t, log.records(t, waitingMessage), 3)
	})
}

func TestStartup_ListsFailedSeedOnce(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		network := memnet.New(1)
		network.SetLookup(func(context.Context, string, string) ([]string, error) { return []string{"10.0.0.1"}, nil })
		var log startupLog
		cfg := coordinator.ClientConfig{Cluster: "c", Seeds: []string{"locks:7400"}, TLS: transport.Insecure, Logger: log.logger()}
		c, err := coordinator.Connect(hooks.With(t.Context(), hooks.Env{Network: network.Host("client")}), cfg)
		require.NoError(t, err)
		defer c.Close()
		require.Regexp(t, `^seed 10.0.0.1:7400: [^;]*refused$`, log.firstWarning(t).Peers)
	})
}

func TestStartup_NewMemberLogsWhyPeersAreRejected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		ours, foreign := t.TempDir(), t.TempDir()
		shared := transport.Identity{Member: true}
		for _, dir := range []string{ours, foreign} {
			_, err := certs.Ensure(dir, certs.Request{Cluster: "locktest", Member: true})
			require.NoError(t, err)
		}
		cluster := harness.New(t, 3, oneGroup, harness.DefaultTimeouts, harness.Stopped)
		cluster.Node(2).Start(func(cfg *member.Config) { cfg.TLS = certs.Files(foreign, shared) })
		cluster.Node(3).Start(func(cfg *member.Config) {
			cfg.TLS = certs.Files(ours, shared)
			cfg.Groups = 2
		})
		var log startupLog
		cluster.Node(1).Start(func(cfg *member.Config) {
			cfg.TLS = certs.Files(ours, shared)
			cfg.Logger = log.logger()
		})
		require.Regexp(t, `^seed node-2:7400: .*unknown authority.*trusted CA`, log.firstWarning(t).Peers)

		cluster.Node(2).Restart(func(cfg *member.Config) { cfg.TLS = certs.Files(ours, shared) })
		time.Sleep(11 * time.Second)
		require.Regexp(t, `node-3 .*Groups is \d and \d`, log.records(t, waitingMessage)[1].Cause)
	})
}

func TestStartup_LogsLaterWaits(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := harness.New(t, 3, oneGroup)
		step(t, "a prompt start", func() {
			var log startupLog
			c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Logger = log.logger() })
			time.Sleep(firstWarningBy)
			require.NotContains(t, log.String(), "waiting")
		})
		step(t, "a member without a quorum, and a client of that member", func() {
			for id := 1; id <= 3; id++ {
				c.Node(id).Kill()
			}
			var memberLog, clientLog startupLog
			c.Node(1).Restart(func(cfg *member.Config) { cfg.Logger = memberLog.logger() })
			require.Regexp(t, `^node-2 .*refused.*; node-3 .*refused`, memberLog.firstWarning(t).Peers)
			client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Logger = clientLog.logger() })
			require.Contains(t, clientLog.firstWarning(t).Peers, "refused")
			c.Node(2).Restart()
			c.Node(3).Restart()
			memberLog.requireEnd(t, c.Node(1).Coordinator())
			clientLog.requireEnd(t, client.Coordinator())
		})
	})
}

func TestStartup_LogsPeersThatDoNotAnswer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := harness.New(t, 3, oneGroup, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.ElectionTimeout = time.Second }))
		var memberLog, clientLog startupLog
		client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Logger = clientLog.logger() })
		for _, n := range []*harness.Node{c.Node(1), client} {
			n.Kill()
			for id := 1; id <= 3; id++ {
				if id != n.ID() {
					c.BlackHole(n.ID(), id)
				}
			}
		}
		c.Node(1).Restart(func(cfg *member.Config) { cfg.Logger = memberLog.logger() })
		require.Regexp(t, `^node-2 at .*; node-3 at `, memberLog.firstWarning(t).Peers)
		client.Restart()
		require.Contains(t, clientLog.firstWarning(t).Peers, "seed "+c.Node(2).Address()+": no answer yet")
	})
}

// It is not parallel, because it replaces the default logger.
func TestLogger_NilSendsWarningsToDefault(t *testing.T) {
	var log startupLog
	testutil.SetDefaultLogger(t, log.logger())
	synctest.Test(t, func(t *testing.T) {
		cluster := harness.New(t, 3, oneGroup, harness.DefaultTimeouts, harness.Stopped)
		cluster.Node(2).Start(func(cfg *member.Config) { cfg.Logger = slog.New(slog.DiscardHandler) })
		time.Sleep(firstWarningBy)
		require.Empty(t, log.String(), "slog.DiscardHandler")

		c := cluster.Node(1).Start(func(cfg *member.Config) { cfg.Logger = nil })
		log.firstWarning(t)
		cluster.Node(3).Start()
		log.requireEnd(t, c)
		require.NotContains(t, log.String(), `"level":"INFO"`)
	})
}

func TestReady_FailsWithTTLThatClusterRefuses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const maxTTL = coordinator.DefaultTTL / 2
		c := locktest.New(t, 3, locktest.WithConfig(func(_ int, cfg *member.Config) {
			cfg.MaxTTL = maxTTL
			cfg.TTL = maxTTL
		}))
		c.Node(3).Restart(func(cfg *member.Config) {
			cfg.MaxTTL = 2 * maxTTL // the cluster keeps its own
			cfg.TTL = 2 * maxTTL
		})
		withDefault := c.AddClient()
		withSetting := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.TTL = time.Minute })
		time.Sleep(2 * time.Minute)
		for _, n := range []*locktest.Node{c.Node(3), withDefault, withSetting} {
			err := n.Coordinator().Ready()
			assert.ErrorIs(t, err, coordinator.ErrInvalid, "node %d", n.ID())
			assert.ErrorContains(t, err, "palisadectl recover --replace", "node %d", n.ID())
			assert.ErrorIs(t, n.Coordinator().Available(), coordinator.ErrInvalid, "node %d", n.ID())
			assert.ErrorIs(t, n.Coordinator().WaitAvailable(t.Context()), coordinator.ErrInvalid, "node %d", n.ID())
		}
	})
}

func TestAcquire_LongTTLAdvisesNoRecovery(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 1).Node(1).Coordinator()
		_, err := c.Acquire(t.Context(), "key", coordinator.WithTTL(5*time.Minute))
		require.ErrorIs(t, err, coordinator.ErrInvalid)
		require.NotContains(t, err.Error(), "recover", "that would end all leases")
	})
}

func TestAcquire_BurstWithShortDeadlinesIsNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const latency = 10 * time.Millisecond
		c := locktest.New(t, 1)
		client := c.AddClient()
		_, err := client.Coordinator().Acquire(t.Context(), "{tag}") // opens the session
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		c.Delay(client.ID(), 1, latency, latency)
		// One call uses up what a session may send without credit, and no credit arrives in time.
		// With small calls, the first batch could leave room, and the others would wait only for
		// the next batch.
		var keys []string
		for i := range 64 {
			keys = append(keys, fmt.Sprintf("{tag}%0500d", i))
		}
		// The session stops waiting for credit when its last call gives up, so half of them outlast
		// the others.
		timeouts := []time.Duration{latency / 10, latency / 2}
		nothing := func(context.Context, *coordinator.LeaseSet) error { return nil }
		var calls sync.WaitGroup
		var overloaded atomic.Bool
		for i := range 20 {
			calls.Go(func() {
				timeout := coordinator.WithWaitTimeout(timeouts[i%len(timeouts)])
				err := client.Coordinator().DoAll(t.Context(), keys, nothing, timeout)
				assert.NotErrorIs(t, err, coordinator.ErrUnavailable)
				if strings.Contains(fmt.Sprint(err), "overloaded") {
					overloaded.Store(true)
				}
			})
		}
		calls.Wait()
		require.True(t, overloaded.Load(), "no call waited for credit")
	})
}

func TestConnect_ShortDeadlinesAreNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 1)
		client := c.AddClient()
		c.Delay(client.ID(), 1, 10*time.Millisecond, 10*time.Millisecond)
		client.Restart()
		for range 200 {
			_, err := client.Coordinator().Acquire(t.Context(), "key", coordinator.WithWaitTimeout(time.Millisecond))
			require.NotErrorIs(t, err, coordinator.ErrUnavailable)
		}
	})
}

const longWaitMessage = "still waiting for a key"

func TestAcquire_LogsNoLongWaitInProduction(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var log startupLog
		c := locktest.New(t, 1, locktest.WithLogger(log.logger())).Node(1).Coordinator()
		_, err := c.Acquire(t.Context(), "report")
		require.NoError(t, err)
		_, err = c.Acquire(t.Context(), "report", coordinator.WithWaitTimeout(20*time.Second))
		require.ErrorIs(t, err, coordinator.ErrLocked)
		require.Empty(t, log.records(t, longWaitMessage))
	})
}

func TestAcquire_LogsLongWaitOnceInDevelopment(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	synctest.Test(t, func(t *testing.T) {
		var log startupLog
		hideKeys := logs.New(log.logger(), logs.Options{NormalizeKey: func(string) string { return "hidden" }})
		cfg := member.Config{Development: true, Name: "laptop", Logger: log.logger(), Observers: []coordinator.Observer{hideKeys}}
		c, err := member.Open(t.Context(), cfg)
		require.NoError(t, err)
		defer c.Close()
		keys := []string{"{secret}/a", "{secret}/b"}
		lease, err := c.Acquire(t.Context(), keys[1])
		require.NoError(t, err)
		waitFor := func(d time.Duration) {
			_, err := c.AcquireAll(t.Context(), keys, coordinator.WithWaitTimeout(d))
			assert.ErrorIs(t, err, coordinator.ErrLocked)
		}

		waitFor(4 * time.Second)
		waitFor(20 * time.Second)
		found := log.records(t, longWaitMessage)
		require.Len(t, found, 1)
		require.Equal(t, "WARN", found[0].Level)
		require.Contains(t, found[0].Cause, fmt.Sprintf("held by laptop with token %v", lease.Token()))
		require.NotContains(t, log.String(), "secret")

		var waiters sync.WaitGroup
		for range 100 {
			waiters.Go(func() { waitFor(6 * time.Second) })
		}
		waiters.Wait()
		require.Len(t, log.records(t, longWaitMessage), 1+10)
	})
}
