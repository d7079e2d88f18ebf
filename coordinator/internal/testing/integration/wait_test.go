package integration

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// This file tests the two waits of a recovery: the minute before the processes retire, and the
// time for which the new cluster grants nothing.

// dnsTTL is how long the name server of many Kubernetes clusters keeps an answer.
const dnsTTL = 30 * time.Second

// cacheAnswers makes the name server keep each answer for dnsTTL, starting with the present one.
func (d *deployment) cacheAnswers() {
	var mu sync.Mutex
	cached, _ := d.lookup(d.t.Context(), "", serviceHost)
	cachedAt := time.Now()
	d.Network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
		hosts, err := d.lookup(ctx, from, host)
		if host != serviceHost {
			return hosts, err
		}
		mu.Lock()
		defer mu.Unlock()
		if time.Since(cachedAt) >= dnsTTL {
			cached = hosts
			cachedAt = time.Now()
		}
		return cached, nil
	})
}

func TestWait_ExcludesTimeBeforeBootstrap(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		old := d.create(3, defaultMaxTTL)
		d.requireSettled(3, maxHealingTime)
		holder := d.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Seeds = []string{old[0].Address()} })
		held := holder.Acquire(t, "key", coordinator.WithTTL(member.DefaultMaxTTL))
		for id := holder.ID() + 1; id <= holder.ID()+3; id++ {
			for _, pod := range old {
				d.Network.BlackHole(memberName(id), pod.Address())
			}
		}
		next := d.create(3, defaultMaxTTL)[0].Coordinator()
		time.Sleep(70 * time.Second)
		harness.RequireHeld(t, held)
		require.Zero(t, next.Status().ClusterID)

		d.kill(3)
		deleted := time.Now()
		_, err := next.Acquire(t.Context(), "key", coordinator.WithWaitTimeout(maxHealingTime))
		require.NoError(t, err)
		require.False(t, held.Held())
		require.Greater(t, time.Since(deleted), member.DefaultMaxTTL)
	})
}

// The program takes a lock at its start, and exits if that takes a minute.
func TestWait_OutlastsRestarts(t *testing.T) {
	testutil.Integration(t)
	for name, tt := range map[string]struct {
		survivors   int
		least, most time.Duration
	}{
		"first deployment": {0, dnsTTL + 63*time.Second, 150 * time.Second},
		"recovery":         {1, dnsTTL + 123*time.Second, 180 * time.Second},
	} {
		runInBubble(t, name, func(t *testing.T) {
			d := newDeployment(t)
			if tt.survivors > 0 {
				d.create(3, defaultMaxTTL)
				d.requireSettled(3, maxHealingTime)
			}
			d.cacheAnswers()
			d.kill(len(d.pods) - tt.survivors)
			d.create(3-tt.survivors, defaultMaxTTL)
			start := time.Now()
			for {
				_, err := d.pods[0].Coordinator().Acquire(t.Context(), "migration", coordinator.WithWaitTimeout(time.Minute))
				require.Less(t, time.Since(start), tt.most, "%v", err)
				if err == nil {
					break
				}
				for _, pod := range d.pods {
					pod.Kill()
				}
				for _, pod := range d.pods {
					pod.Restart()
				}
			}
			t.Logf("locked after %v", time.Since(start))
			require.GreaterOrEqual(t, time.Since(start), tt.least)
		})
	}
}

// All pods are deleted. One finishes a job first, so the new pods learn of the lost cluster.
func TestWait_OutlastsLastOldPod(t *testing.T) {
	testutil.Integration(t)
	const (
		killedAfter = 90 * time.Second // as in examples/deploy
		maxOutage   = 180 * time.Second
	)
	for _, job := range []time.Duration{10 * time.Second, 80 * time.Second} {
		runInBubble(t, fmt.Sprint("job of ", job), func(t *testing.T) {
			d := newDeployment(t)
			old := slices.Clone(d.create(3, defaultMaxTTL))
			d.requireSettled(3, maxHealingTime)
			d.cacheAnswers()
			time.Sleep(3 * time.Second) // the minute then ends just after killedAfter
			deleted := time.Now()
			last := old[2].Coordinator()
			exited := harness.Go(func() error { return runAfterSignal(last, func() { time.Sleep(job) }) })
			d.terminate(2)
			d.terminating.Wait()
			d.terminating.Go(func() {
				select {
				case err := <-exited:
					assert.NoError(t, err)
				case <-time.After(time.Until(deleted.Add(killedAfter))):
					t.Error("the pod still waits for a handover")
				}
				d.remove(old[2])
			})

			next := d.create(3, defaultMaxTTL)[0].Coordinator()
			_, err := next.Acquire(t.Context(), "key", coordinator.WithWaitTimeout(2*maxOutage))
			require.NoError(t, err)
			t.Logf("locked after %v", time.Since(deleted))
			require.Less(t, time.Since(deleted), maxOutage)
		})
	}
}
