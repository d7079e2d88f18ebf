package integration

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

const (
	serviceHost = "peers"
	serviceSeed = serviceHost + ":7400"
	gracePeriod = 30 * time.Second
	minReady    = 30 * time.Second // minReadySeconds in examples/deploy
	// maxPause is the longest time without a grant that a rollout may cause.
	maxPause = 3 * time.Second
)

// deployment is a set of processes with ephemeral disks that one DNS name lists. It starts and
// stops a process only when the test says so. Package clustersim has the model of Kubernetes, with
// rollouts and crash loops.
type deployment struct {
	*harness.Cluster
	t           *testing.T
	pods        []*harness.Node // those that are not terminating, oldest first
	listed      sync.Map        // the hosts of the Service
	terminating sync.WaitGroup
}

// newDeployment returns a deployment without pods.
func newDeployment(t *testing.T) *deployment {
	useSeeds := locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.Seeds = []string{serviceSeed}
		cfg.Size = member.DefaultSize
		cfg.Storage = member.Ephemeral
		cfg.Advertise = ""
		cfg.MaxTTL = coordinator.DefaultTTL
	})
	useNames := harness.Option(func(o *testcluster.Options) { o.Address = memberName })
	d := &deployment{t: t, Cluster: harness.New(t, 1, harness.Stopped, harness.DefaultTimeouts, harness.Layout(2, 0), useSeeds, useNames)}
	d.Network.SetLookup(d.lookup)
	t.Cleanup(d.terminating.Wait)
	return d
}

func (d *deployment) lookup(_ context.Context, _, host string) (hosts []string, _ error) {
	if host != serviceHost {
		return []string{host}, nil
	}
	for listed := range d.listed.Range {
		hosts = append(hosts, listed.(string))
	}
	return hosts, nil
}

func hostOf(pod *harness.Node) string { return strings.TrimSuffix(pod.Address(), ":7400") }

// create starts n pods.
func (d *deployment) create(n int, changes ...func(*member.Config)) (pods []*harness.Node) {
	for range n {
		pod := d.Node(d.AddNode(changes...).ID())
		d.listed.Store(hostOf(pod), true)
		pods = append(pods, pod)
	}
	d.pods = append(d.pods, pods...)
	return pods
}

// add starts n pods, and waits for their readiness probes.
func (d *deployment) add(n int) {
	d.t.Helper()
	for _, pod := range d.create(n) {
		d.eventually(stalledRollout, pod.Coordinator().Ready)
	}
}

// eventually calls check once a second until it succeeds.
func (d *deployment) eventually(limit time.Duration, check func() error) {
	d.t.Helper()
	deadline := time.Now().Add(limit)
	for err := check(); err != nil; err = check() {
		require.True(d.t, time.Now().Before(deadline), "after %v: %v", limit, err)
		time.Sleep(time.Second)
	}
}

// terminate tells the n oldest pods to stop. Like Kubernetes, it does not wait for them.
func (d *deployment) terminate(n int) {
	for _, pod := range d.pods[:n] {
		d.terminating.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), gracePeriod)
			defer cancel()
			assert.NoError(d.t, pod.Coordinator().Shutdown(ctx))
			assert.NoError(d.t, ctx.Err(), "node %d has used up its grace period", pod.ID())
			d.remove(pod)
		})
	}
	d.pods = d.pods[n:]
}

// kill ends the n oldest pods at once.
func (d *deployment) kill(n int) {
	for _, pod := range d.pods[:n] {
		d.remove(pod)
	}
	d.pods = d.pods[n:]
}

func (d *deployment) remove(pod *harness.Node) {
	pod.Kill()
	d.Isolate(pod.ID())
	d.listed.Delete(hostOf(pod))
}

func (d *deployment) connect() *coordinator.Coordinator {
	return d.AddClient(func(cfg *coordinator.ClientConfig) {
		cfg.Seeds = []string{serviceSeed}
		cfg.TTL = coordinator.DefaultTTL
	}).Coordinator()
}

// requireSettled waits until size pods are healthy members of one cluster, and the others are its
// spares.
func (d *deployment) requireSettled(size int, limit time.Duration) (info admin.Cluster) {
	d.t.Helper()
	d.terminating.Wait()
	d.eventually(limit, func() (err error) {
		info, err = admin.Describe(harness.Context(d.t), d.pods[0].Coordinator())
		unhealthy := slices.ContainsFunc(info.Members, func(m admin.Member) bool { return m.Problem != "" || m.State != admin.MemberActive })
		if unhealthy || len(info.Pending) > 0 || len(info.Members) != size || len(info.Spares) != len(d.pods)-size {
			err = errors.Join(err, fmt.Errorf("not settled: %+v", info))
		}
		for _, pod := range d.pods {
			err = errors.Join(err, testcluster.CheckCaughtUp(pod.Coordinator()))
		}
		return err
	})
	return info
}

// requireUndisturbed calls change while c holds one lease and keeps taking others.
func requireUndisturbed(t *testing.T, c *coordinator.Coordinator, change func()) {
	t.Helper()
	require.NoError(t, c.WaitAvailable(harness.Context(t)))
	held := mustTryAcquire(t, c, "held")
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	load := harness.Go(func() error {
		var last token.Token
		for wait.Sleep(ctx, maxPause/10) {
			start := time.Now()
			err := c.Do(t.Context(), "key", func(_ context.Context, lease *coordinator.Lease) error {
				assert.Greater(t, lease.Token(), last)
				last = lease.Token()
				return nil
			})
			if pause := time.Since(start); err != nil || pause > maxPause {
				return errors.Join(err, fmt.Errorf("a lock took %v", pause))
			}
		}
		return nil
	})
	change()
	time.Sleep(coordinator.DefaultTTL)
	stop()
	require.NoError(t, harness.Receive(t, load))
	harness.RequireHeld(t, held)
}

func TestDeployment_KeepsLeases(t *testing.T) {
	const promptly = 3 * member.DefaultElectionTimeout
	for name, change := range map[string]func(*deployment){
		"replaced one by one": func(d *deployment) {
			for range 3 {
				d.add(1)
				d.terminate(1)
			}
		},
		"scaled to 12 and back": func(d *deployment) {
			d.add(9)
			d.requireSettled(3, promptly)
			d.terminate(9)
		},
		"all replaced at once": func(d *deployment) {
			d.add(3)
			// A member must not exit while it is still dialing a successor that has just been
			// chosen.
			const delay = 60 * time.Millisecond
			for _, old := range d.pods[:3] {
				for _, successor := range d.pods[3:] {
					d.Network.Delay(old.Address(), successor.Address(), delay, delay)
				}
			}
			d.terminate(3)
		},
		"two evicted together": func(d *deployment) {
			d.terminate(2)
			time.Sleep(gracePeriod / 2)
			d.add(2)
		},
		"the only successor crashes": func(d *deployment) {
			d.add(1)
			d.Isolate(d.pods[3].ID()) // the members choose it before they notice
			d.terminate(3)
			time.Sleep(member.DefaultElectionTimeout)
			d.kill(1)
			time.Sleep(gracePeriod / 2)
			d.add(3)
		},
		"killed one by one": func(d *deployment) {
			for range 2 {
				d.kill(1)
				d.add(1)
			}
		},
		"failed store": func(d *deployment) {
			d.add(1)
			synctest.Wait() // RemoveAll fails if the member creates a file meanwhile
			require.NoError(d.t, os.RemoveAll(d.pods[0].Dir()))
			d.pods = d.pods[1:]
		},
	} {
		runInBubble(t, name, func(t *testing.T) {
			d := newDeployment(t)
			d.add(3)
			requireUndisturbed(t, d.connect(), func() { change(d) })
			d.requireSettled(3, promptly)
		})
	}
}

// The rollout follows the settings of examples/deploy/ephemeral.
func TestDeployment_ProgramExitsWithoutHandover(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const lateExit = 10 * time.Second
		replaceSoon := func(cfg *member.Config) { cfg.ReplaceAfter = 10 * time.Second }
		d := newDeployment(t)
		d.create(3, replaceSoon)
		d.requireSettled(3, gracePeriod)
		requireUndisturbed(t, d.connect(), func() {
			// The second new pod becomes ready between the first member's signal and its exit.
			d.create(2, replaceSoon)
			time.Sleep(lateExit)
			d.kill(1)
			time.Sleep(minReady - lateExit)
			d.kill(1)
		})
		d.requireSettled(3, gracePeriod)
	})
}

// Six pods of a StatefulSet have a rollout, and are then scaled to zero and to three.
func TestDeployment_FirstPodsKeepQuorum(t *testing.T) {
	testutil.Integration(t)
	for name, tt := range map[string]struct{ restart, afterRollout time.Duration }{
		"prompt restarts": {restart: time.Second},
		"slow restarts":   {restart: 2 * member.DefaultReplaceAfter, afterRollout: 11 * time.Minute},
	} {
		runInBubble(t, name, func(t *testing.T) {
			d := newDeployment(t)
			// The pods are created in the order of a rollout, so that their IDs do not favor the
			// first three.
			for ordinal := 5; ordinal >= 0; ordinal-- {
				d.create(1, func(cfg *member.Config) {
					cfg.Storage = member.Persistent
					cfg.Name = fmt.Sprint("ledger-", ordinal)
					cfg.Zone = fmt.Sprint("node", ordinal%3)
				})
			}
			d.requireSettled(3, gracePeriod)
			stop := func(pod *harness.Node) {
				assert.NoError(t, pod.Coordinator().Shutdown(harness.Context(t)))
				pod.Kill()
			}
			requireUndisturbed(t, d.connect(), func() {
				for _, pod := range d.pods {
					time.Sleep(minReady)
					stop(pod)
					time.Sleep(tt.restart)
					d.eventually(stalledRollout, pod.Start().Ready)
				}
			})
			time.Sleep(tt.afterRollout)

			// In the worst case, the members get their signals before the spares.
			for _, pod := range slices.Backward(d.pods) {
				d.terminating.Go(func() { stop(pod) })
				time.Sleep(time.Second / 2)
			}
			d.terminating.Wait()
			d.kill(3)
			for _, pod := range d.pods {
				pod.Start()
			}
			d.requireSettled(3, gracePeriod)
		})
	}
}

func TestDeployment_LeaseOutlastsRoles(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		d.add(3)
		d.add(1)
		pod := d.pods[3]
		requireUndisturbed(t, pod.Coordinator(), func() {
			for _, removed := range []*harness.Node{d.pods[0], pod} {
				require.NoError(t, admin.RemoveMember(harness.Context(t), pod.Coordinator(), coordinator.NodeID(removed.ID())))
				d.requireSettled(3, gracePeriod)
				require.True(t, removed.Status().Member.Spare)
			}
		})
	})
}

func TestDeployment_StopsPromptly(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		d.add(4)
		start := time.Now()
		d.terminate(4)
		d.terminating.Wait()
		require.Less(t, time.Since(start), 5*member.DefaultElectionTimeout)
	})
}

// The pods of the previous version are in the Service, but do not listen on its port.
func TestDeployment_AddsPalisade(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		old := []string{"old-1", "old-2", "old-3"}
		for _, host := range old {
			d.listed.Store(host, true)
		}
		for _, host := range old {
			d.add(1)
			require.ErrorContains(t, d.pods[0].Status().Member.Err, "needs an answer from every address")
			d.listed.Delete(host)
		}
		d.requireSettled(3, gracePeriod)
	})
}

func TestDeployment_TwoClustersBecomeOne(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		d.add(3)
		first := d.requireSettled(3, gracePeriod)
		old := slices.Clone(d.pods)
		d.Network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
			hosts, err := d.lookup(ctx, from, host)
			for _, pod := range old {
				hosts = slices.DeleteFunc(hosts, func(h string) bool { return host == serviceHost && h == hostOf(pod) })
			}
			return hosts, err
		})
		d.add(4)
		require.NotEqual(t, first.ID, d.pods[3].Status().ClusterID)

		d.Network.SetLookup(d.lookup)
		require.Equal(t, first.ID, d.requireSettled(3, time.Minute).ID)
	})
}

func TestDeployment_JoinsClusterWithQuorum(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		d.add(3)
		old := d.pods[0]
		d.kill(3)
		d.add(3)
		d.Network.Rejoin(old.Address())
		d.listed.Store(hostOf(old), true)
		old.Start()

		d.add(1)
		d.requireSettled(3, gracePeriod)
	})
}

func TestDeployment_MisspelledSeedStartsNoCluster(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		pods := d.create(3, func(cfg *member.Config) { cfg.Seeds = append(cfg.Seeds, "typo:7400") })
		d.Network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
			if host == "typo" {
				return nil, dnsFailures["nxdomain"].err
			}
			return d.lookup(ctx, from, host)
		})
		time.Sleep(gracePeriod)
		require.ErrorContains(t, pods[0].Coordinator().Ready(), "typo:7400")
	})
}
