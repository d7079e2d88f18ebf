package integration

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

const (
	// readyInOutage is the time within which a process is ready if its cluster is down.
	readyInOutage = 10 * time.Second
	// stalledRollout is how long a test waits to see that a process does not become ready.
	stalledRollout = 2 * time.Minute
)

// newMemberTLS returns the certificates of a member and a client from a new CA.
func newMemberTLS(t *testing.T) (ofMember, ofClient transport.TLS) {
	dir := t.TempDir()
	_, err := certs.Ensure(dir, certs.Request{Cluster: "locktest", Member: true, Clients: []string{"app"}})
	require.NoError(t, err)
	return certs.Files(dir, transport.Identity{Member: true}), certs.Files(dir, transport.Identity{Client: "app"})
}

func TestReady_MistakeStopsRollout(t *testing.T) {
	testutil.Integration(t)
	for mistake, cause := range map[string]string{"seed": "typo:7400", "CA": "unknown authority"} {
		for name, storage := range map[string]member.Storage{"ephemeral": member.Ephemeral, "persistent": member.Persistent} {
			runInBubble(t, mistake+"/"+name, func(t *testing.T) {
				d := newDeployment(t)
				d.Network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
					if host == "typo" {
						return nil, dnsFailures["nxdomain"].err
					}
					return d.lookup(ctx, from, host)
				})
				var log testutil.Buffer
				seed := serviceSeed
				memberTLS, clientTLS := newMemberTLS(t)
				release := func(cfg *member.Config) {
					cfg.Storage = storage
					cfg.Seeds = []string{seed}
					cfg.TLS = memberTLS
				}
				d.create(3, release)
				d.requireSettled(3, gracePeriod)

				if mistake == "seed" {
					seed = "typo:7400"
				} else {
					memberTLS, clientTLS = newMemberTLS(t)
				}
				requireUndisturbed(t, d.pods[0].Coordinator(), func() {
					updated := d.pods[2]
					if storage == member.Ephemeral {
						updated = d.create(4, release, logTo(&log))[0] // most of the pods agree with each other
					} else {
						updated.Restart(release, logTo(&log))
					}
					time.Sleep(time.Second)
					client := d.AddClientAs("app", func(cfg *coordinator.ClientConfig) {
						cfg.Seeds = []string{seed}
						cfg.TLS = clientTLS
						cfg.TTL = coordinator.DefaultTTL
					})
					time.Sleep(stalledRollout)
					require.ErrorContains(t, updated.Coordinator().Ready(), cause)
					require.Empty(t, updated.Status().Outage, "the cluster works")
					require.Regexp(t, "waiting for the cluster.*"+cause, log.String())
					require.ErrorContains(t, client.Coordinator().Ready(), cause)
				})
			})
		}
	}
}

func TestReady_ServiceOmitsUnreadyPods(t *testing.T) {
	testutil.Integration(t)
	for name, running := range map[string]int{"first deployment": 0, "running cluster": 3} {
		runInBubble(t, name, func(t *testing.T) {
			d := newDeployment(t)
			d.add(running)
			pod := d.AddNode().Coordinator()
			d.kill(min(running, 1))
			time.Sleep(stalledRollout)
			require.ErrorContains(t, pod.Ready(), "publishNotReadyAddresses")
			require.False(t, pod.Status().Member.Admitted, "a recovery would not find this voter")
		})
	}
}

// A rollout must be able to deploy a fix during an outage.
func TestReady_WithoutQuorum(t *testing.T) {
	testutil.Integration(t)
	for name, wipe := range map[string]bool{"with a store": false, "without a store": true} {
		runInBubble(t, name, func(t *testing.T) {
			c := harness.New(t, 5, harness.DefaultTimeouts, harness.Layout(2, 5))
			old := c.Node(1).Coordinator()
			c.WaitFor(t, func() bool { return old.Ready() == nil })
			for _, n := range c.Nodes()[1:] {
				n.Kill()
			}
			if wipe {
				c.Node(2).Wipe()
			}
			updated := c.Node(2).Start()
			client := c.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Seeds = []string{c.Node(3).Address()} }).Coordinator()
			require.Error(t, updated.Ready())
			require.ErrorIs(t, client.Ready(), coordinator.ErrUnavailable)

			time.Sleep(readyInOutage)
			require.NoError(t, old.Ready(), "an outage removes no process from its service")
			require.NoError(t, updated.Ready())
			require.NoError(t, client.Ready())
			require.Error(t, updated.Available())
		})
	}
}

// The undo follows the runbook, which deletes each pod of the bad release when it has crashed.
func TestReady_UndoOfLateCrash(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const (
			lastCrash = 20 * time.Second
			maxOutage = 180 * time.Second
		)
		d := newDeployment(t)
		d.create(3, defaultMaxTTL)
		d.requireSettled(3, maxHealingTime)
		// One pod runs between two crashes, so the new pods learn of the cluster and need both
		// waits.
		d.pods[0].Kill()
		d.pods[1].Kill()
		d.cacheAnswers()

		undone := time.Now()
		d.kill(2)
		d.create(3, defaultMaxTTL)
		time.Sleep(lastCrash)
		d.kill(1)
		for _, pod := range d.pods {
			d.eventually(dnsTTL+readyInOutage, pod.Coordinator().Ready)
		}
		_, err := d.pods[0].Coordinator().Acquire(t.Context(), "key", coordinator.WithWaitTimeout(maxOutage))
		require.NoError(t, err)
		t.Logf("locked after %v", time.Since(undone))
		require.Less(t, time.Since(undone), maxOutage)
	})
}
