package catalog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

func TestPropose_ChoosesMembers(t *testing.T) {
	r := roundOf(nil, 1, 2, 3, 4)
	for i, zone := range []string{"a", "a", "b", "c"} {
		r.Answers[i].Report.Zone = zone
		r.Answers[i].Report.MachineVersion = statemachine.Version(3 - i%2)
	}
	c, err := r.Propose(1)
	require.NoError(t, err)
	require.NoError(t, c.Check())
	require.Equal(t, []ReplicaID{1, 3, 4}, c.Groups[1].Initial, "one in each zone")
	require.EqualValues(t, 2, c.MachineVersion, "the oldest")
	require.EqualValues(t, 2, c.BootstrapVersion)

	r.Answers[2].Report.Store = "wiped"
	again, err := r.Propose(1)
	require.NoError(t, err)
	require.NotEqual(t, c.ID, again.ID)
}

func TestPropose_Refuses(t *testing.T) {
	for want, change := range map[string]func(*Answer){
		"waiting for node 1":     func(a *Answer) { a.Node = 1 },
		"its previous cluster":   func(a *Answer) { a.Catalog = clusterOf(t, 4, 5, 6) },
		"has not left":           func(a *Answer) { a.Rejoin = true },
		"no answer from other:1": func(a *Answer) { a.Lookup.Addresses = []string{"other:1"} },
		"Size is 3 and 5":        func(a *Answer) { a.Config.Size = 5 },
		"lead to 2 of the 3":     func(a *Answer) { a.Report.Stopping = true },
	} {
		r := roundOf(nil, 2, 3, 4)
		change(&r.Answers[2])
		_, err := r.Propose(2)
		require.ErrorContains(t, err, want)
	}
	require.ErrorContains(t, roundOf(nil, 1).CheckPromises(), "helping another process")
}

func TestPropose_Wait(t *testing.T) {
	remembers := func(maxTTL, wait time.Duration) *Retirement {
		return &Retirement{Catalog: &Catalog{Settings: Settings{MaxTTL: maxTTL}, Wait: wait}}
	}
	for name, tc := range map[string]struct {
		ephemeral bool
		retired   *Retirement
		want      time.Duration
	}{
		"first, persistent":  {false, nil, 0},
		"first, ephemeral":   {true, nil, 63 * time.Second},
		"nothing remembered": {false, &Retirement{}, 63 * time.Second},
		"lower MaxTTL":       {false, remembers(time.Second, 0), 63 * time.Second},
		"higher MaxTTL":      {false, remembers(time.Hour, 0), 63 * time.Minute},
		"unfinished wait":    {false, remembers(time.Second, time.Hour), time.Hour},
	} {
		r := roundOf(nil, 1, 2, 3)
		for i := range r.Answers {
			r.Answers[i].Report.Ephemeral = tc.ephemeral && i == 2
		}
		r.Answers[2].Retired = tc.retired
		c, err := r.Propose(1)
		require.NoError(t, err)
		require.Equal(t, tc.want, c.Wait, name)
	}
}

func TestPropose_FollowsAllRememberedClusters(t *testing.T) {
	older, later := clusterOf(t, 1, 2, 3), clusterOf(t, 4, 5, 6)
	later.Generation = 7
	later.InitialCounter = 20
	later.AutoRepair.Disabled = true
	r := roundOf(nil, 1, 4, 9).at(100)
	r.Answers[0].Retired = &Retirement{Catalog: later}
	r.Answers[1].Retired = &Retirement{Catalog: older}
	for counter, want := range map[uint64]uint64{10: 20, 30: 30} {
		r.Answers[1].Counter = counter
		c, err := r.Propose(1)
		require.NoError(t, err)
		require.Equal(t, want, c.InitialCounter)
		require.EqualValues(t, 8, c.Generation)
		require.True(t, c.Supersedes(older) && c.Supersedes(later))
		require.True(t, c.AutoRepair.Disabled)
	}
}

// promiseState is a state of TestPromises_Exhaustive. Times are in seconds.
type promiseState struct {
	now       int64
	proposers [2]struct {
		deadline int64   // of the current attempt, or 0 before the first
		promised [2]bool // by each participant, in this attempt
		decided  bool
	}
	participants [2]struct {
		promise Promise
		asked   int64 // when it last learned that its proposer had no catalog
	}
}

// TestPromises_Exhaustive visits every order of the messages between two proposers, which do not
// know of each other, and the two participants that they share. At most one may bootstrap a
// cluster. Any request may be lost, late or repeated, and any answer lost.
func TestPromises_Exhaustive(t *testing.T) {
	seen := map[promiseState]bool{}
	var won [2]bool
	var visit func(promiseState)
	visit = func(s promiseState) {
		if seen[s] {
			return
		}
		seen[s] = true
		if s.proposers[0].decided && s.proposers[1].decided {
			t.Fatalf("two clusters: %+v", s)
		}
		for p, proposer := range s.proposers {
			won[p] = won[p] || proposer.decided
		}
		for _, next := range s.successors() {
			visit(next)
		}
	}
	visit(promiseState{})
	t.Logf("%d states", len(seen))
	require.Equal(t, [2]bool{true, true}, won)
}

func (s promiseState) successors() (all []promiseState) {
	promiseTime := testutil.ByTier[int64](1, 1, 2)
	endTime := promiseTime + testutil.ByTier[int64](1, 1, 2)
	move := func(possible bool, change func(next *promiseState)) {
		if next := s; possible {
			change(&next)
			all = append(all, next)
		}
	}
	move(s.now < endTime, func(next *promiseState) { next.now++ })
	for p, proposer := range s.proposers {
		move(!proposer.decided, func(next *promiseState) {
			next.proposers[p].deadline = s.now + promiseTime
			next.proposers[p].promised = [2]bool{}
		})
		move(proposer.promised == [2]bool{true, true} && s.now < proposer.deadline, func(next *promiseState) { next.proposers[p].decided = true })
		request := Promise{Proposer: NodeID(p + 1), Until: time.Unix(s.now+promiseTime, 0)}
		for i, participant := range s.participants {
			move(proposer.deadline > 0, func(next *promiseState) { next.proposers[p].promised[i] = next.participants[i].promise.Grant(request) })
			move(proposer.deadline > 0, func(next *promiseState) { next.participants[i].promise.Grant(request) })
			move(participant.promise.Proposer == request.Proposer && !proposer.decided, func(next *promiseState) { next.participants[i].asked = s.now })
		}
	}
	for i, participant := range s.participants {
		move(true, func(next *promiseState) { next.participants[i].promise.Expire(time.Unix(participant.asked, 0)) })
	}
	return all
}

func TestPlan_RecordsProgressOfWait(t *testing.T) {
	c := clusterOf(t, 1, 2, 3)
	c.Wait = 63 * time.Second
	for _, step := range []struct{ waited, recorded time.Duration }{
		{4 * time.Second, 0},
		{6 * time.Second, 6 * time.Second},
		{10 * time.Second, 6 * time.Second},
		{0, 0}, // another cluster may yield
		{62 * time.Second, 62 * time.Second},
		{63 * time.Second, 0},
	} {
		require.Positive(t, c.Wait)
		c = c.Plan(nil, Times{Waited: step.waited})
		require.Equal(t, step.recorded, c.Waited, "after %v", step.waited)
	}
	require.Zero(t, c.Wait)
}
