package integration

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

const (
	// warningLimit is the time within which a cluster must warn of what would block its recovery.
	warningLimit = 5 * time.Minute
	riskRecord   = "the cluster is at risk"
)

func diagnosisOf(pod *harness.Node) admin.Diagnosis {
	return admin.DescribeLocal(pod.Coordinator()).Diagnose()
}

func warningsOf(pod *harness.Node) string {
	return fmt.Sprint(admin.DescribeLocal(pod.Coordinator()).Warnings)
}

// awaitHealth waits until every pod reports the given health.
func (d *deployment) awaitHealth(limit time.Duration, want admin.Health) {
	d.t.Helper()
	d.eventually(limit, func() error {
		for _, pod := range d.pods {
			if got := diagnosisOf(pod); got.Health != want {
				return fmt.Errorf("node %d reports %+v, want %s", pod.ID(), got, want)
			}
		}
		return nil
	})
}

// killListed ends the oldest pod and leaves it in the Service, as the death of its machine does.
func (d *deployment) killListed() *harness.Node {
	pod := d.pods[0]
	d.kill(1)
	d.listed.Store(hostOf(pod), true)
	return pod
}

func TestWarnings_SharedZoneUntilSpareTakesOver(t *testing.T) {
	testutil.Integration(t)
	// The name of a Kubernetes node can be longer than the value of a label.
	const domain = ".europe-west4-a.c.billing-production-123456.internal.example.com"
	for _, storage := range []member.Storage{member.Ephemeral, member.Persistent} {
		runInBubble(t, string(storage), func(t *testing.T) {
			on := func(machine string) func(*member.Config) {
				return func(cfg *member.Config) {
					cfg.Zone = machine + domain
					cfg.Storage = storage
				}
			}
			d := newDeployment(t)
			d.create(2, on("a"))
			d.create(1, on("b"))
			d.awaitHealth(time.Minute, admin.AtRisk)
			require.Contains(t, warningsOf(d.pods[0]), "the loss of zone a"+domain)

			require.NoError(t, d.pods[0].Coordinator().WaitAvailable(harness.Context(t)))
			held := mustTryAcquire(t, d.pods[0].Coordinator(), "of the replaced member")
			d.create(1, on("c"))
			time.Sleep(9 * time.Minute)
			require.Contains(t, warningsOf(d.pods[0]), "the loss of zone a", "the spare may still crash")
			d.awaitHealth(90*time.Second, admin.Healthy)
			require.Len(t, d.requireSettled(3, gracePeriod).AutoRepair.Recent, 1)
			harness.RequireHeld(t, held)

			t.Log("Machine a dies.")
			requireUndisturbed(t, d.pods[2].Coordinator(), func() { d.kill(2) })
		})
	}
}

func TestWarnings_DeadPodStaysListed(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var log testutil.Buffer
		d := newDeployment(t)
		d.create(3, logTo(&log))
		d.requireSettled(3, time.Minute)
		d.add(2)
		dead := d.killListed()
		time.Sleep(15 * time.Second)
		require.Equal(t, admin.MemberDown, admin.DescribeLocal(d.pods[0].Coordinator()).Members[0].State)

		time.Sleep(warningLimit - 15*time.Second)
		d.awaitHealth(0, admin.AtRisk)
		require.Contains(t, warningsOf(d.pods[3]), "no answer from "+dead.Address())
		require.Regexp(t, riskRecord+".*no answer from "+dead.Address(), log.String())

		t.Log("The quorum is lost.")
		d.kill(2)
		d.create(1)
		time.Sleep(gracePeriod)
		diagnosis := diagnosisOf(d.pods[0])
		require.Contains(t, diagnosis.Problem, "no answer from "+dead.Address())
		require.Regexp(t, "^someone must act.*make sure that its machine is off", diagnosis.NextStep)

		d.listed.Delete(hostOf(dead))
		d.awaitHealth(2*time.Minute, admin.Healthy)
	})
}

func TestWarnings_FailedSpareUntilItIsDeleted(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		d.add(3)
		d.add(1)
		failed := d.pods[3]
		d.pods = d.pods[:3]
		synctest.Wait() // RemoveAll fails if the process creates a file meanwhile
		require.NoError(t, os.RemoveAll(failed.Dir()))
		d.awaitHealth(warningLimit, admin.AtRisk)
		require.Contains(t, warningsOf(d.pods[0]), "has stopped using its store")

		d.remove(failed)
		d.awaitHealth(90*time.Second, admin.Healthy)
	})
}

// Some deleted pod is in the DNS cache throughout the rollout, which replaces the members last.
func TestWarnings_NoneInLongRollout(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const dnsCache = 30 * time.Second
		var log testutil.Buffer
		d := newDeployment(t)
		d.create(3, logTo(&log))
		d.requireSettled(3, time.Minute)
		for step := range 12 {
			d.add(1)
			if step < 9 {
				d.pods = append(d.pods[3:], d.pods[:3]...) // so that terminate chooses the spare
			}
			old := hostOf(d.pods[0])
			d.terminate(1)
			d.terminating.Wait()
			d.listed.Store(old, true)
			time.Sleep(dnsCache)
			d.listed.Delete(old)
			d.awaitHealth(0, admin.Healthy)
		}
		require.NotContains(t, log.String(), riskRecord)
	})
}

func TestWarnings_SoleMemberWithSpare(t *testing.T) {
	testutil.Integration(t)
	for _, storage := range []member.Storage{member.Ephemeral, member.Persistent} {
		runInBubble(t, string(storage), func(t *testing.T) {
			d := newDeployment(t)
			pods := d.create(2, func(cfg *member.Config) {
				cfg.Size = 1
				cfg.Storage = storage
			})
			d.awaitHealth(time.Minute, admin.AtRisk)
			require.Contains(t, warningsOf(pods[0]), "each rollout stops the locks")
		})
	}
}

func onVolume(cfg *member.Config) { cfg.Storage = member.Persistent }

func TestWarnings_CommandAppliesSetting(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		first := d.create(1, onVolume, func(cfg *member.Config) { cfg.Size = 1 })[0]
		d.awaitHealth(time.Minute, admin.Healthy)

		t.Log("One pod becomes three.")
		first.Kill()
		first.Start(func(cfg *member.Config) { cfg.Size = 3 })
		d.create(2, onVolume)
		d.awaitHealth(time.Minute, admin.AtRisk)
		require.Contains(t, diagnosisOf(first).NextStep, "`palisadectl member resize 3`")
		require.NoError(t, admin.Resize(harness.Context(t), first.Coordinator(), 3))
		d.awaitHealth(time.Minute, admin.Healthy)

		t.Log("A rollout changes the other settings.")
		for _, pod := range d.pods {
			d.awaitHealth(time.Minute, admin.Healthy)
			pod.Kill()
			pod.Start(func(cfg *member.Config) {
				cfg.Groups++
				cfg.Replicas = 3
				cfg.MaxTTL += time.Second
			})
		}
		d.awaitHealth(time.Minute, admin.AtRisk)
		require.Equal(t, 3, strings.Count(warningsOf(first), "`palisadectl recover --replace`"))
		harness.Recover(t, first.Coordinator(), replace)
		d.awaitHealth(time.Minute, admin.Healthy)
	})
}

// Only one process finds the other cluster in its seeds, but an operator may ask any.
func TestWarnings_SecondClusterIsUnsafeEverywhere(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		d := newDeployment(t)
		old := d.create(4, onVolume)
		d.requireSettled(3, time.Minute)
		d.Network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
			isCaller := func(pod *harness.Node) bool { return pod.Address() == from }
			if host == serviceHost && slices.ContainsFunc(old[1:], isCaller) {
				return []string{hostOf(old[0])}, nil
			}
			return d.lookup(ctx, from, host)
		})
		d.listed.Clear()
		d.create(3, onVolume)
		d.awaitHealth(time.Minute, admin.Unsafe)
		for range 120 {
			time.Sleep(time.Second)
			d.awaitHealth(0, admin.Unsafe)
		}

		d.kill(len(old))
		d.awaitHealth(70*time.Second, admin.Healthy)
	})
}

func TestDiagnosis_FirstDeploymentIsStarting(t *testing.T) {
	testutil.Integration(t)
	synctest.Test(t, func(t *testing.T) {
		var log testutil.Buffer
		d := newDeployment(t)
		pod := d.create(3, logTo(&log))[0]
		time.Sleep(10 * time.Second)
		require.Regexp(t, "^starting", diagnosisOf(pod).Problem)
		texts := fmt.Sprint(diagnosisOf(pod), admin.DescribeLocal(pod.Coordinator()), pod.Coordinator().Available())
		d.requireSettled(3, time.Minute)
		require.NotContains(t, texts+log.String(), "recover")
	})
}

// Of eight pods, two members are told to stop while the pods of a bad release still run.
func TestSuccessor_StableSpareIsPreferred(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const preStop, lifetime = 10 * time.Second, 20 * time.Second
		d := newDeployment(t)
		d.add(3)
		bad := d.create(2) // now, so that they have the lowest IDs of all spares
		d.add(5)
		for _, pod := range bad {
			pod.Kill()
		}
		time.Sleep(time.Minute)

		requireUndisturbed(t, d.connect(), func() {
			for _, pod := range bad {
				pod.Start()
			}
			time.Sleep(preStop)
			d.terminate(2)
			time.Sleep(lifetime - preStop)
			for _, pod := range bad {
				require.True(t, pod.Status().Member.Spare, "node %d has a vote", pod.ID())
				pod.Kill()
			}
		})
	})
}
