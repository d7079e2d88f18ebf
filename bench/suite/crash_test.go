package suite

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/bench/loadgen"
)

func grant(start, got loadgen.Instant) loadgen.Grant {
	return loadgen.Grant{Requested: start, Granted: got}
}

func TestRecoveryTime(t *testing.T) {
	const killedAt = 1000
	for _, c := range []struct {
		name   string
		grants []loadgen.Grant
		want   time.Duration
	}{
		{"earliest grant", []loadgen.Grant{grant(900, 910), grant(1300, 1400), grant(1010, 1350), grant(1351, 1360)}, 350},
		{"ignores requests in flight", []loadgen.Grant{grant(900, 910), grant(990, 1001), grant(1002, 1500)}, 500},
	} {
		t.Run(c.name, func(t *testing.T) {
			got, err := recoveryTime(c.grants, killedAt)
			require.NoError(t, err)
			require.Equal(t, c.want, got)
		})
	}
	_, err := recoveryTime([]loadgen.Grant{grant(1001, 1002)}, killedAt)
	require.ErrorContains(t, err, "before the kill")
	_, err = recoveryTime([]loadgen.Grant{grant(900, 910), grant(990, 1500)}, killedAt)
	require.ErrorContains(t, err, "after the kill")
}

func TestLeaderCrash(t *testing.T) {
	f := &fakeLeaderKiller{dead: make(chan struct{})}
	f.fakeCluster = newFakeCluster(func(_ int, p loadgen.Plan) (loadgen.Result, error) {
		before := loadgen.Grant{Requested: 1, Granted: 2}
		<-f.dead
		start := loadgen.Now()
		return loadgen.Result{Duration: p.Duration, Grants: []loadgen.Grant{before, {Requested: start, Granted: start.Add(time.Minute)}}}, nil
	})
	v, err := find(t, "leader").Measure(t.Context(), Trial{Cluster: f, FailoverDuration: time.Hour})
	require.NoError(t, err)
	require.Equal(t, []int{1}, f.killed)
	require.Equal(t, []int{1}, f.restarted)
	require.GreaterOrEqual(t, v[ToNextGrant.Name], 60_000.0)
	require.Empty(t, f.pools[1].plans, "the leader's pool must not be used")
	for _, pool := range []int{0, 2} {
		plan := f.pools[pool].plans[0]
		require.True(t, plan.IgnoreErrors && plan.RecordGrants)
		require.Equal(t, 1, plan.Workers)
		require.Equal(t, time.Hour, plan.Duration)
	}
}

func newFakeHolderStarter(t *testing.T, grants func(killedAt loadgen.Instant) []loadgen.Grant) *fakeHolderStarter {
	t.Helper()
	h := &fakeHolderStarter{holder: &fakeHolder{dead: make(chan struct{})}}
	h.fakeCluster = newFakeCluster(func(_ int, p loadgen.Plan) (loadgen.Result, error) {
		<-h.holder.dead
		return loadgen.Result{Duration: p.Duration, Grants: grants(loadgen.Now())}, nil
	})
	h.holder.pool = h.pools[2]
	return h
}

func TestHolderCrash(t *testing.T) {
	h := newFakeHolderStarter(t, func(now loadgen.Instant) []loadgen.Grant {
		return []loadgen.Grant{{Requested: 1, Granted: now.Add(2 * holderTTL)}}
	})
	v, err := find(t, "holder").Measure(t.Context(), Trial{Cluster: h, Round: 2})
	require.NoError(t, err)
	require.GreaterOrEqual(t, v[ToNextGrantByTTL.Name], 2.0)
	require.InDelta(t, v[ToNextGrant.Name], v[ToNextGrantByTTL.Name]*Milliseconds(holderTTL), 1e-6)
	require.Equal(t, "holder/2", h.key)
	require.Equal(t, holderTTL, h.ttl)
	require.True(t, h.holder.restored)
	require.Equal(t, "holder/2", h.pools[2].plans[0].Prefix)
	require.Equal(t, 1, h.pools[2].plans[0].Iterations)
}

func TestHolderCrash_EarlyGrantFails(t *testing.T) {
	h := newFakeHolderStarter(t, func(loadgen.Instant) []loadgen.Grant { return []loadgen.Grant{{Requested: 1, Granted: 2}} })
	_, err := find(t, "holder").Measure(t.Context(), Trial{Cluster: h})
	require.ErrorContains(t, err, "want one grant after the kill")
	require.True(t, h.holder.restored)
}

func TestMeasure_Unsupported(t *testing.T) {
	c := newFakeCluster(nil)
	for _, name := range []string{"leader", "holder", "leases"} {
		_, err := find(t, name).Measure(t.Context(), Trial{Cluster: c})
		var unsupported *UnsupportedError
		require.True(t, errors.As(err, &unsupported), name)
		require.NotEmpty(t, unsupported.Reason)
	}
}
