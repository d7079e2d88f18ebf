package integration

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// runAfterSignal calls job in Coordinator.Run, for a process that has been told to stop.
func runAfterSignal(c *coordinator.Coordinator, job func()) error {
	ctx, signal := context.WithCancel(context.Background())
	defer signal()
	return c.Run(ctx, func(ctx context.Context, _ *coordinator.Coordinator) error {
		signal()
		job()
		return ctx.Err()
	})
}

func TestHandover_JobOutlastsGracePeriod(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		d.add(3)
		requireUndisturbed(t, d.connect(), func() {
			for _, pod := range d.pods {
				d.add(1)
				c := pod.Coordinator()
				held := mustTryAcquire(t, c, hostOf(pod))
				job := func() {
					for start := time.Now(); time.Since(start) < gracePeriod; time.Sleep(time.Second) {
						assert.NoError(t, c.Do(t.Context(), "step", func(context.Context, *coordinator.Lease) error { return nil }))
					}
					assert.NoError(t, held.Err())
					assert.NoError(t, c.Live())
					d.remove(pod)
				}
				d.terminating.Go(func() { assert.NoError(t, runAfterSignal(c, job)) })
			}
			d.pods = d.pods[3:]
			d.requireSettled(3, gracePeriod)
		})
	})
}

func TestHandover_LongNotice(t *testing.T) {
	testutil.Integration(t)
	for name, stop := range map[string]func(*coordinator.Coordinator) error{
		"Run": func(c *coordinator.Coordinator) error { return runAfterSignal(c, func() {}) },
		"Shutdown": func(c *coordinator.Coordinator) error {
			ctx, cancel := context.WithTimeout(context.Background(), 110*time.Second)
			defer cancel()
			return c.Shutdown(ctx)
		},
	} {
		runInBubble(t, name, func(t *testing.T) {
			var log testutil.Buffer
			d := newDeployment(t)
			d.create(1, logTo(&log))
			d.add(2)
			requireUndisturbed(t, d.connect(), func() {
				for _, pod := range d.pods[:2] {
					d.terminating.Go(func() {
						assert.NoError(t, stop(pod.Coordinator()))
						d.remove(pod)
					})
				}
				d.pods = d.pods[2:]
				time.Sleep(75 * time.Second)
				require.Regexp(t, "the handover has not finished.*waiting for a spare", log.String())
				d.add(2)
				d.requireSettled(3, gracePeriod)
			})
		})
	}
}

func TestHandover_UndialableSpareStopsRollout(t *testing.T) {
	testutil.Integration(t)
	for _, fault := range []string{"refused", "dropped", "another process"} {
		runInBubble(t, fault, func(t *testing.T) {
			d := newDeployment(t)
			d.add(3)
			client := d.connect()
			requireUndisturbed(t, client, func() {
				address := memberName(d.pods[2].ID() + 2) // the client has taken one ID
				switch fault {
				case "refused":
					for _, pod := range d.pods {
						d.Network.Partition(pod.Address(), address)
					}
				case "dropped":
					address = "elsewhere:7400"
					d.Network.Isolate(address)
				case "another process":
					address = d.pods[2].Address()
				}
				spare := d.create(1, func(cfg *member.Config) { cfg.Advertise = address })[0].Coordinator()
				time.Sleep(stalledRollout)
				require.ErrorContains(t, spare.Ready(), "cannot dial this process at "+address)

				d.terminate(1)
				d.terminating.Wait()
				info, err := admin.Describe(harness.Context(t), client)
				require.NoError(t, err)
				require.Empty(t, info.AutoRepair.Recent)
				if fault == "refused" {
					d.Network.HealAll()
					d.requireSettled(3, gracePeriod)
				}
			})
		})
	}
}

func TestHandover_RepairOffStopsRollout(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		d.add(3)
		client := d.connect()
		requireUndisturbed(t, client, func() {
			require.NoError(t, admin.SetAutoRepair(harness.Context(t), client, false))
			old := coordinator.NodeID(d.pods[0].ID())
			d.terminate(1)
			d.terminating.Wait()
			spare := d.create(1)[0].Coordinator()
			time.Sleep(stalledRollout)
			require.ErrorContains(t, spare.Ready(), "automatic repair is off")

			require.NoError(t, admin.RemoveMember(harness.Context(t), client, old))
			d.requireSettled(3, gracePeriod)
		})
	})
}

func TestHandover_MembersWithVolumesStopOneByOne(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		d.create(4, func(cfg *member.Config) { cfg.Storage = member.Persistent })
		d.requireSettled(3, gracePeriod)
		for i, pod := range d.pods {
			start := time.Now()
			require.NoError(t, pod.Coordinator().Shutdown(context.Background()))
			require.Less(t, time.Since(start), 5*time.Second, "node %d", pod.ID())
			if i == 0 {
				require.Contains(t, admin.DescribeLocal(d.pods[1].Coordinator()).Groups[0].Voters, coordinator.NodeID(d.pods[3].ID()))
			}
		}
	})
}

// No quorum is left to confirm the releases of the last member, a spare and a client.
func TestShutdown_ReleaseWithoutQuorum(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		d := newDeployment(t)
		persistent := func(cfg *member.Config) { cfg.Storage = member.Persistent }
		d.create(3, persistent)
		d.requireSettled(3, gracePeriod)
		d.create(1, persistent)
		d.requireSettled(3, gracePeriod)
		processes := map[string]*coordinator.Coordinator{
			"member": d.pods[2].Coordinator(),
			"spare":  d.pods[3].Coordinator(),
			"client": d.connect(),
		}
		quorumLost := make(chan struct{})
		var running sync.WaitGroup
		for role, c := range processes {
			async := mustTryAcquire(t, c, role+"/async")
			blocking := mustTryAcquire(t, c, role+"/blocking")
			revoked := mustTryAcquire(t, c, role+"/revoked")
			require.NoError(t, d.pods[0].Coordinator().Revoke(ctx, revoked.Key(), revoked.Token(), "test"))
			harness.Receive(t, revoked.Done())
			working := make(chan struct{})
			running.Go(func() {
				assert.NoError(t, c.Do(ctx, role+"/do", func(context.Context, *coordinator.Lease) error {
					close(working)
					<-c.Done()
					return nil
				}))
			})
			harness.Receive(t, working)
			running.Go(func() {
				<-c.Done()
				assert.ErrorIs(t, revoked.Release(ctx), coordinator.ErrRevoked)
				assert.ErrorIs(t, blocking.Release(ctx), coordinator.ErrClosed)
			})
			running.Go(func() {
				<-quorumLost
				start := time.Now()
				assert.NoError(t, async.ReleaseAsync())
				assert.NoError(t, c.Shutdown(ctx))
				assert.LessOrEqual(t, time.Since(start), 5*time.Second, role)
			})
		}
		d.remove(d.pods[0])
		d.remove(d.pods[1])
		close(quorumLost)
		running.Wait()
	})
}
