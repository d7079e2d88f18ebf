package partition_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// This file tests who may call and own, and what happens when processes stop or fail.

func waitingCalls(n *locktest.Node) int64 {
	return bridge.AdminOf(n.Coordinator()).Partitions().WaitingForOwner.Load()
}

func TestService_WhoMayCall(t *testing.T) {
	const mayRead = `"teller": {"read": ["bank/"]}, "visitor": {"lock": [""]}`
	policies := harness.NewPolicyFile(t, mayRead)
	runBank(t, 1, func(b *bank) {
		spare := b.cluster.AddNode()
		b.open(spare)
		teller := b.client("teller")
		namedAdmin := b.cluster.AddAdmin(func(cfg *coordinator.ClientConfig) { cfg.Name = "teller" })
		b.open(namedAdmin)
		otherAdmin := b.cluster.AddAdmin(func(cfg *coordinator.ClientConfig) { cfg.Name = "root" })
		b.open(otherAdmin)
		time.Sleep(afterExpiry)
		key := b.keyAt(1, spare.ID(), teller, namedAdmin.ID())

		for _, from := range []int{b.client("visitor"), otherAdmin.ID()} {
			_, err := b.call(from, key, time.Minute, succeed)
			b.requireNotRun(err, coordinator.ErrPermissionDenied)
			require.ErrorContains(b, err, "ServiceConfig.Clients")
		}

		// The teller knows the owner, and has an open stream.
		for _, policy := range []string{`{"read": ["bank/"], "deny": true}`, `{"read": ["bank/roster"]}`, `{"read": ["bank/partition/"]}`} {
			policies.Set(b, `"teller": `+policy)
			_, err := b.call(teller, key, time.Minute, succeed)
			b.requireNotRun(err, coordinator.ErrPermissionDenied)
			b.keyAt(1, namedAdmin.ID())

			policies.Set(b, mayRead)
			time.Sleep(afterExpiry)
			b.keyAt(1, teller)
		}
	}, policies.Option())
}

func TestService_WhoMayOwn(t *testing.T) {
	runBank(t, 1, func(b *bank) {
		teller := b.client("teller")
		err := b.branch(teller).Run(b.Context(), keepLease)
		require.ErrorIs(b, err, coordinator.ErrInvalid)
		require.ErrorContains(b, err, "Router")

		spare := b.cluster.AddNode()
		b.serve(spare)
		time.Sleep(afterExpiry)
		b.keyAt(spare.ID(), 1, teller)
	})
}

func TestService_DialsOnlyServices(t *testing.T) {
	publish := func(ctx context.Context, set *partition.Set, value string) error {
		return set.Run(ctx, value, func(ctx context.Context, _ int, _ *coordinator.Lease) error {
			<-ctx.Done()
			return nil
		})
	}
	type holder = func(ctx context.Context, b *bank, address string) error
	for name, test := range map[string]struct {
		hold holder
		want string
	}{
		"member without the mark": {want: "node-1", hold: func(ctx context.Context, b *bank, address string) error {
			return publish(ctx, partition.New(b.cluster.Node(1).Coordinator(), "bank", bankPartitions), address)
		}},
		"client with the mark": {want: "squatter", hold: func(ctx context.Context, b *bank, address string) error {
			return publish(ctx, partition.New(b.cluster.Node(2).Coordinator(), "bank", bankPartitions), "service="+address)
		}},
		"plain lock": {want: "squatter", hold: func(ctx context.Context, b *bank, _ string) error {
			key := fmt.Sprint("bank/partition/", partition.New(nil, "bank", bankPartitions).Of("key"))
			return b.cluster.Node(2).Coordinator().Do(ctx, key, func(ctx context.Context, _ *coordinator.Lease) error {
				<-ctx.Done()
				return ctx.Err()
			})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			runBank(t, 1, func(b *bank) {
				b.branch(1).stop()
				b.client("squatter")
				teller := b.client("teller")
				target := b.cluster.AddClient()
				ctx, cancel := context.WithCancel(b.Context())
				returned := harness.Go(func() error { return test.hold(ctx, b, target.Address()) })
				time.Sleep(soon)

				began := time.Now()
				_, err := b.call(teller, "key", soon, succeed)
				b.requireNotRun(err, partition.ErrNoOwner)
				require.ErrorContains(b, err, test.want)
				require.NotContains(b, err.Error(), "transport:", "the address was dialed")
				require.Equal(b, soon, time.Since(began))

				cancel()
				require.ErrorIs(b, harness.Receive(b, returned), context.Canceled)
			})
		})
	}
}

func TestService_WithoutAdvertise(t *testing.T) {
	var addresses sync.Map // of the network, by node
	noAdvertise := locktest.WithConfig(func(node int, cfg *member.Config) {
		addresses.Store(node, cfg.Advertise)
		cfg.Advertise = ""
	})
	keepAddress := harness.Option(func(o *testcluster.Options) {
		o.Address = func(node int) string {
			address, _ := addresses.Load(node)
			return address.(string)
		}
	})
	t.Run("three members", func(t *testing.T) {
		runBank(t, 3, func(b *bank) { b.keyAt(1, 2, 3) }, noAdvertise, keepAddress)
	})
	t.Run("sole member restarts", func(t *testing.T) {
		runBank(t, 1, func(b *bank) {
			n := b.cluster.Node(1)
			n.Restart()
			b.serve(n)
			time.Sleep(soon)
			b.keyAt(1, b.client("teller"))
		}, noAdvertise, keepAddress)
	})
}

func TestService_ResumesAfterRecovery(t *testing.T) {
	shortWait := locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.MaxTTL = coordinator.DefaultTTL })
	runBank(t, 3, func(b *bank) {
		connected := b.client("teller")
		idle := b.client("teller")
		b.keyAt(1, 2, connected)
		c := b.cluster.Node(1).Coordinator()
		before := c.Status().ClusterID

		for _, id := range []int{2, 3} {
			b.cluster.Node(id).Wipe()
		}
		for _, id := range []int{2, 3} {
			b.cluster.Node(id).Restart()
			b.serve(b.cluster.Node(id))
		}
		time.Sleep(afterExpiry)
		harness.Recover(b, c, admin.RecoveryOptions{})
		require.NotEqual(b, before, c.Status().ClusterID)

		time.Sleep(afterExpiry)
		b.keyAt(1, 1, 2, connected, idle)
		b.keyAt(2, 1, 2, connected, idle)
	}, shortWait)
}

func TestService_StopFailsNoCall(t *testing.T) {
	const slowCall = 2900 * time.Millisecond
	for name, stop := range map[string]func(*bank){
		"cancel": func(b *bank) {
			stopOwn := b.traffic(1) // a process that no longer runs the Service can still call
			b.branch(1).stop()
			stopOwn()
			b.cluster.Node(1).Close()
		},
		"Shutdown": func(b *bank) { require.NoError(b, b.cluster.Node(1).Coordinator().Shutdown(b.Context())) },
	} {
		t.Run(name, func(t *testing.T) {
			runBank(t, 3, func(b *bank) {
				teller := b.client("teller")
				keys := b.keysAt(1, 30)
				slowKey := keys[len(keys)-1] // traffic does not use it
				b.keyAt(1, teller)
				b.delayLinks(teller)
				b.cluster.Limit(1, teller, partition.MaxCallBytes/3) // the answer takes over a second
				stopTraffic := b.traffic(2, 3)
				time.Sleep(time.Second)

				slow := b.start(teller, slowKey, order{Reply: partition.MaxCallBytes / 3}, takeTime(slowCall))
				time.Sleep(50 * time.Millisecond)
				queued := b.start(2, slowKey, order{}, succeed)
				stop(b)
				require.NoError(b, harness.Receive(b, slow))
				require.NoError(b, harness.Receive(b, queued))
				time.Sleep(time.Second)
				stopTraffic()
			})
		})
	}
}

func TestService_StoppingCaller(t *testing.T) {
	const slowCall = 20 * time.Second
	shutdownWithin := func(limit time.Duration) func(*coordinator.Coordinator) error {
		return func(c *coordinator.Coordinator) error {
			ctx, cancel := context.WithTimeout(context.Background(), limit)
			defer cancel()
			return c.Shutdown(ctx)
		}
	}
	for name, test := range map[string]struct {
		stop func(*coordinator.Coordinator) error
		took time.Duration
		want error
	}{
		"Shutdown":       {stop: shutdownWithin(time.Minute), took: slowCall},
		"short Shutdown": {stop: shutdownWithin(soon), took: soon, want: token.ErrUnknownOutcome},
		"Close":          {stop: (*coordinator.Coordinator).Close, took: time.Second, want: token.ErrUnknownOutcome},
	} {
		t.Run(name, func(t *testing.T) {
			runBank(t, 1, func(b *bank) {
				teller := b.client("teller")
				key := b.keyAt(1, teller)
				began := time.Now()
				sent := b.start(teller, key, order{}, takeTime(slowCall))
				stopped := harness.Go(func() error { return test.stop(b.cluster.Node(teller).Coordinator()) })

				time.Sleep(time.Millisecond)
				_, err := b.call(teller, key, time.Minute, succeed)
				b.requireNotRun(err, coordinator.ErrClosed)
				require.ErrorIs(b, harness.Receive(b, sent), test.want)
				require.Equal(b, test.took, time.Since(began))
				require.NoError(b, harness.Receive(b, stopped))
			})
		})
	}
}

// The handler ignores its context, so only the end of its process can end the call.
func TestService_OwnerIsKilled(t *testing.T) {
	runHereAndThere(t, func(b *bank, from int, key string) {
		release := make(chan struct{})
		defer close(release)
		result := b.start(from, key, order{}, func(context.Context) error {
			<-release
			return nil
		})
		b.cluster.Node(1).Kill()
		require.ErrorIs(b, harness.Receive(b, result), token.ErrUnknownOutcome)
	})
}

func TestService_OwnerIsCutOff(t *testing.T) {
	runBank(t, 3, func(b *bank) {
		key := b.keyAt(1, 2)
		b.cluster.Isolate(1)
		sent := b.start(2, key, order{}, succeed)
		unsent := b.start(3, key, order{}, succeed) // node 3 has no stream yet
		require.ErrorIs(b, harness.Receive(b, sent), token.ErrUnknownOutcome)
		require.NoError(b, harness.Receive(b, unsent))

		_, err := b.call(1, key, soon, succeed)
		b.requireNotRun(err, partition.ErrNoOwner)
	})
}

// The bank checks each call.
func TestService_RandomEvents(t *testing.T) {
	const (
		keys         = 12
		callInterval = 40 * time.Millisecond
	)
	runBank(t, 3, func(b *bank) {
		random := harness.Rand(b)
		teller := b.client("teller")
		var calls sync.WaitGroup
		var succeeded, notRun, unknown atomic.Int64
		traffic := func(n int) {
			for range n {
				from := 1 + random.IntN(teller)
				key := fmt.Sprint(random.IntN(keys))
				timeout := time.Duration(random.Int64N(int64(afterExpiry))) >> random.IntN(12)
				act := takeTime(time.Duration(random.Int64N(int64(callInterval))))
				if random.IntN(100) == 0 {
					act = failWith(partition.ErrNotOwner)
				}
				calls.Go(func() {
					_, err := b.call(from, key, timeout, act)
					switch {
					case err == nil:
						succeeded.Add(1)
					case errors.Is(err, partition.ErrNotRun):
						notRun.Add(1)
					default:
						unknown.Add(1)
					}
				})
				time.Sleep(callInterval)
			}
		}
		events := []string{"stop", "close", "kill", "pause", "cut off", "one way", "reset", "lossy"}
		for round := range testutil.ByTier(8, 16, 400) {
			if round%len(events) == 0 {
				random.Shuffle(len(events), func(i, j int) { events[i], events[j] = events[j], events[i] })
			}
			event := events[round%len(events)]
			n := b.cluster.Node(1 + random.IntN(3))
			other := 1 + (n.ID()+random.IntN(teller-1))%teller
			b.Log(event, n.ID(), other)
			b.delayLinks(teller)
			traffic(50 + random.IntN(200))
			switch event {
			case "stop":
				b.branch(n.ID()).stop()
				b.run(b.branch(n.ID()))
			case "close":
				n.Restart()
				b.serve(n)
			case "kill":
				n.Kill()
				n.Restart()
				b.serve(n)
			case "pause":
				n.Clock().Advance(coordinator.DefaultTTL)
			case "cut off":
				b.cluster.Isolate(n.ID())
			case "one way":
				b.cluster.BlackHole(n.ID(), other)
			case "reset":
				b.cluster.Partition(other, n.ID())
			case "lossy":
				b.cluster.Drop(n.ID(), other, 0.05)
				b.cluster.Drop(other, n.ID(), 0.05)
			}
			traffic(100 + random.IntN(400))
			b.cluster.Heal()
		}
		calls.Wait()
		b.Logf("%d succeeded, %d did not run, %d are unknown", succeeded.Load(), notRun.Load(), unknown.Load())
		require.Positive(b, notRun.Load())
		require.Positive(b, unknown.Load())

		time.Sleep(3 * coordinator.DefaultTTL) // for calls that run late
		for node := 1; node <= 3; node++ {
			b.keyAt(node, 1, 2, 3, teller)
		}
	})
}
