package integration

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// maxHealingTime is the time within which locks return with the default settings.
const maxHealingTime = 150 * time.Second

func defaultMaxTTL(cfg *member.Config) { cfg.MaxTTL = member.DefaultMaxTTL }

func logTo(log *testutil.Buffer) func(*member.Config) {
	return func(cfg *member.Config) { cfg.Logger = slog.New(slog.NewTextHandler(log, nil)) }
}

// crashLoop lets all pods crash 10 seconds after each start, with the kubelet's backoff. It leaves them down.
func (d *deployment) crashLoop(duration time.Duration) {
	end := time.Now().Add(duration)
	for backoff := 10 * time.Second; ; backoff *= 2 {
		time.Sleep(10 * time.Second)
		for _, pod := range d.pods {
			pod.Kill()
		}
		time.Sleep(min(backoff, time.Until(end)))
		if time.Until(end) <= 0 {
			return
		}
		for _, pod := range d.pods {
			pod.Restart()
		}
	}
}

func TestHealing(t *testing.T) {
	replaceOldest := func(d *deployment, stop func(int)) {
		d.eventually(2*startedLimit, d.create(1, defaultMaxTTL)[0].Coordinator().Started)
		stop(1)
	}
	for name, loss := range map[string]func(*deployment){
		"bad release is undone": func(d *deployment) {
			for range 3 {
				replaceOldest(d, d.terminate)
			}
			d.crashLoop(4 * time.Minute)
			d.pods[2].Restart() // it passes the dead cluster on to the new pods
			for range 3 {
				replaceOldest(d, d.kill)
			}
		},
		"fix for a crash loop": func(d *deployment) {
			d.crashLoop(time.Minute)
			for range 3 {
				replaceOldest(d, d.kill)
			}
		},
		"two deleted with force": func(d *deployment) {
			d.kill(2)
			d.create(2, defaultMaxTTL)
		},
		"the only successor crashes": func(d *deployment) {
			successor := d.create(1, defaultMaxTTL)[0]
			d.requireSettled(3, gracePeriod)
			successor.Kill()
			harness.Parallel(3, func(i int) { d.pods[i].Close() })
			d.kill(3)
			successor.Restart()
			d.create(2, defaultMaxTTL)
		},
		"recreate": func(d *deployment) {
			d.terminate(3)
			d.terminating.Wait()
			d.create(3, defaultMaxTTL)
		},
	} {
		runInBubble(t, name, func(t *testing.T) {
			if name != "two deleted with force" {
				testutil.Integration(t)
			}
			d := newDeployment(t)
			d.create(3, defaultMaxTTL)
			client := d.connect()
			held, err := client.Acquire(harness.Context(t), "key", coordinator.WithTTL(member.DefaultMaxTTL))
			require.NoError(t, err)

			loss(d)
			start := time.Now()
			ctx, cancel := context.WithTimeout(t.Context(), maxHealingTime)
			defer cancel()
			for _, c := range []*coordinator.Coordinator{d.pods[0].Coordinator(), client} {
				lease, err := c.Acquire(ctx, "key")
				require.NoError(t, err)
				require.False(t, held.Held())
				require.Greater(t, lease.Token(), held.Token())
				harness.Release(t, lease)
			}
			t.Logf("healed after %v", time.Since(start))
			d.requireSettled(3, gracePeriod)
		})
	}
}

func TestHealing_ServiceSwitchesToNewPods(t *testing.T) {
	testutil.Integration(t)
	use := func(storage member.Storage) func(*member.Config) {
		return func(cfg *member.Config) { cfg.Storage = storage }
	}
	for name, storage := range map[string]struct{ old, next member.Storage }{
		"ephemeral":  {member.Ephemeral, member.Ephemeral},
		"persistent": {member.Persistent, member.Persistent},
		"mixed":      {member.Persistent, member.Ephemeral}, // the old cluster stays, and must not prolong the wait
	} {
		runInBubble(t, name, func(t *testing.T) {
			var log testutil.Buffer
			d := newDeployment(t)
			old := d.create(3, use(storage.old), logTo(&log))[0]
			first := d.requireSettled(3, gracePeriod).ID
			held, err := d.connect().Acquire(harness.Context(t), "key")
			require.NoError(t, err)
			d.listed.Clear()
			next := d.create(3, use(storage.next))[0]

			time.Sleep(gracePeriod / 2)
			for _, pod := range []*harness.Node{old, next} {
				require.Contains(t, fmt.Sprint(admin.DescribeLocal(pod.Coordinator()).Warnings), "another cluster of this name")
			}
			second := next.Status().ClusterID
			if storage.old == member.Ephemeral {
				// One slow answer delays the yield past the last question that announces it.
				const delay = 2 * time.Second
				for _, pod := range d.pods[:3] {
					d.Network.Delay(d.pods[5].Address(), pod.Address(), delay, delay)
				}
				lostQuorum := func() bool { return strings.Count(log.String(), "cause=yield") >= catalog.Quorum(3) }
				require.Eventually(t, lostQuorum, maxHealingTime, 100*time.Millisecond)
				yielded := time.Now()
				ctx, cancel := context.WithTimeout(t.Context(), gracePeriod)
				defer cancel()
				lease, err := next.Coordinator().Acquire(ctx, "key")
				require.NoError(t, err)
				require.Greater(t, time.Since(yielded), coordinator.DefaultTTL)
				require.False(t, held.Held())
				require.Greater(t, lease.Token(), held.Token())
				d.Heal()
				require.Equal(t, second, d.requireSettled(3, gracePeriod).ID)
				return
			}
			time.Sleep(catalog.RetireAfter + gracePeriod)
			harness.RequireHeld(t, held)
			require.NoError(t, next.Coordinator().Ready())
			require.Equal(t, first, old.Status().ClusterID)
			require.Equal(t, second, next.Status().ClusterID)
		})
	}
}

// A member and two spares are cut off, and a rollout replaces the other members.
func TestHealing_NotBehindPartition(t *testing.T) {
	testutil.Integration(t)
	for _, dns := range []string{"works", "fails"} {
		runInBubble(t, "DNS "+dns, func(t *testing.T) {
			d := newDeployment(t)
			d.add(3)
			d.add(2)
			id := d.requireSettled(3, gracePeriod).ID
			cutOff := slices.Clone(d.pods[2:])
			separate(d.Cluster, cutOff, d.pods[:2])
			if dns == "fails" {
				// The last answer, which a process remembers, lists only the side that is cut off.
				failsAt := time.Now().Add(gracePeriod)
				d.Network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
					if host != serviceHost || !slices.ContainsFunc(cutOff, func(n *harness.Node) bool { return n.Address() == from }) {
						return d.lookup(ctx, from, host)
					}
					if time.Now().After(failsAt) {
						return nil, dnsFailures["nxdomain"].err
					}
					return []string{hostOf(cutOff[0]), hostOf(cutOff[1]), hostOf(cutOff[2])}, nil
				})
			}
			successors := d.create(3)
			separate(d.Cluster, cutOff, successors)
			time.Sleep(2 * gracePeriod)
			d.terminate(2)
			lease := successors[0].Acquire(t, "key")
			time.Sleep(catalog.RetireAfter + gracePeriod)

			_, err := admin.PlanRecovery(harness.Context(t), cutOff[0].Coordinator(), admin.RecoveryOptions{})
			require.ErrorIs(t, err, admin.ErrUnsafeChange)
			silent := map[string]string{"works": successors[1].Address(), "fails": serviceSeed}
			require.ErrorContains(t, err, silent[dns])
			require.Zero(t, cutOff[0].Status().Member.StoresReplaced)
			d.Heal()
			d.Network.SetLookup(d.lookup)
			require.Equal(t, id, d.requireSettled(3, time.Minute).ID)
			harness.RequireHeld(t, lease)
		})
	}
}

func TestHealing_SparesExplainOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log testutil.Buffer
		d := newDeployment(t)
		d.add(3)
		spare := d.create(3, logTo(&log))[0]
		d.requireSettled(3, gracePeriod)
		silent := d.pods[0]
		for _, pod := range d.pods[:3] {
			pod.Kill()
		}
		synctest.Wait()
		d.kill(3)
		d.listed.Store(hostOf(silent), true)

		time.Sleep(4 * time.Second)
		client := d.connect()
		time.Sleep(time.Second)
		want := "the data of node-2, node-3, node-4 is lost or unreachable; no answer from " + silent.Address() + ".*locks return by themselves"
		for _, text := range []string{log.String(), spare.Status().Outage, client.Status().Outage, client.Ready().Error()} {
			require.Regexp(t, want, text)
		}

		t.Log("No process remembers the cluster.")
		d.kill(3)
		d.create(2)
		time.Sleep(4 * time.Second)
		client = d.connect()
		time.Sleep(time.Second)
		require.Regexp(t, "no process has the data.*no answer from "+silent.Address(), client.Status().Outage)
	})
}
