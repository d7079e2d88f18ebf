package catalog

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// healthySurvey returns the survey of a cluster with a MaxTTL of one minute and two groups.
func healthySurvey(t *testing.T, members, replicas int) (s Survey) {
	c := newCluster(t, 1, members, 2, replicas).Catalog
	for _, m := range c.Members {
		configured := Bootstrap{Settings: Settings{Size: 3, MaxTTL: 20 * time.Second}, Groups: 4}
		s = append(s, NodeState{Node: m.ID, Store: m.Store, Address: m.Address, Configured: configured, TTL: 15 * time.Second, Catalog: c})
	}
	return s
}

func (s Survey) wipe(ids ...NodeID) Survey {
	for _, id := range ids {
		s[id-1].Store = StoreID(fmt.Sprint("empty", id))
		s[id-1].Catalog = nil
	}
	return s
}

// commit changes the nodes as package datadir does.
func (s Survey) commit(r *Recovery, ids ...NodeID) Survey {
	for _, id := range ids {
		n := &s[id-1]
		n.Committed = r
		if n.Catalog != nil {
			n.Retired = n.Catalog.Retire(n.Store, 0)
			s.wipe(id)
		}
	}
	return s
}

func mustPlan(t *testing.T, s Survey, request RecoveryRequest) *Recovery {
	t.Helper()
	r, err := s.Plan(request)
	require.NoError(t, err)
	return r
}

func TestSurvey_Plan(t *testing.T) {
	type request = RecoveryRequest
	three := 3
	lost23 := request{Lost: []NodeID{3, 2}}
	healthy := func(s Survey) Survey { return s }
	twoWiped := func(s Survey) Survey { return s.wipe(2, 3) }
	allWiped := func(s Survey) Survey { return s.wipe(1, 2, 3) }
	failed := func(s Survey) Survey {
		s[1].Failure = "EIO"
		return s.wipe(3)
	}
	begun := func(s Survey) Survey { return s.commit(mustPlan(t, s, request{Groups: 5}), 1) }
	for name, tc := range map[string]struct {
		state   func(Survey) Survey
		request request
		want    string // part of the error, or of the plan's summary
	}{
		"two disks lost":        {twoWiped, lost23, "generation 1, 2 groups, wait 2m6s, 3 members"},
		"lost members are down": {func(s Survey) Survey { return s[:1] }, lost23, "1 members"},
		"loss not declared":     {twoWiped, request{Lost: []NodeID{2}}, "--lost node 2,node 3"},
		"unknown member":        {twoWiped, request{Lost: []NodeID{2, 3, 4}}, "node 4 is named as lost, but is not a member"},
		"lost but running":      {healthy, request{Lost: []NodeID{2, 3}, Groups: 3}, "node 2 is named as lost, but it is running"},
		"quorum":                {func(s Survey) Survey { return s.wipe(3) }, request{Lost: []NodeID{3}}, "every group has a quorum"},
		"same settings":         {healthy, request{Groups: 2, MaxTTL: time.Minute}, "every group has a quorum"},
		"new replicas":          {healthy, request{Replicas: &three}, "generation 1"},
		"new MaxTTL":            {healthy, request{MaxTTL: 20 * time.Second}, "wait 2m6s"},
		"MaxTTL below TTL":      {healthy, request{MaxTTL: time.Second}, "TTL of 15s"},
		"forced":                {healthy, request{Force: true}, "generation 1"},
		"conflict": {func(s Survey) Survey {
			s[1].Conflict = true
			return s
		}, request{}, "generation 1"},
		"short wait":             {healthy, request{Force: true, Wait: time.Minute}, "can last 2m6s"},
		"holders stopped":        {healthy, request{Force: true, HoldersStopped: true}, "wait 0s"},
		"no survivor":            {allWiped, request{Force: true}, "generation 1, 4 groups, wait 42s, 3 members"},
		"survivors not found":    {allWiped, request{}, "use --force"},
		"failed storage":         {failed, request{Lost: []NodeID{3}}, "restart its process"},
		"failed and lost":        {failed, lost23, "2 members"},
		"resumed":                {begun, request{}, "generation 1, 5 groups"},
		"replaced":               {begun, request{MaxTTL: time.Hour}, "generation 2, 5 groups"},
		"wiped while unfinished": {func(s Survey) Survey { return begun(s).wipe(2) }, request{Lost: []NodeID{2}}, "generation 2"},
		"prepared by another": {func(s Survey) Survey {
			s[0].Prepared = mustPlan(t, s, request{Groups: 5})
			return s
		}, request{Groups: 6}, "generation 2"},
		"two processes": {func(s Survey) Survey {
			return slices.Insert(s, 1, NodeState{Node: 1, Store: "other"})
		}, request{Force: true}, "two processes run as node 1"},
	} {
		r, err := tc.state(healthySurvey(t, 3, 0)).Plan(tc.request)
		got := fmt.Sprint(err)
		if err == nil {
			got = fmt.Sprintf("generation %d, %d groups, wait %v, %d members", r.Generation, r.Groups, r.Wait, len(r.Members))
		}
		require.Contains(t, got, tc.want, name)
	}
}

func TestSurvey_PlanWhenOneGroupLacksQuorum(t *testing.T) {
	s := healthySurvey(t, 6, 3)
	voters := s[0].Catalog.Groups[1].Initial
	lost := []NodeID{voters[0].Node(), voters[1].Node()}
	require.Len(t, mustPlan(t, s.wipe(lost...), RecoveryRequest{Lost: lost}).Members, 6)
}

func TestRecovery_Bootstrap(t *testing.T) {
	// Nodes 1 and 2 have retired. The old cluster may have changed between their checks and that.
	var s Survey
	newer := func() *Catalog {
		s[1].Retired.Catalog.Version++
		return &s[1].Retired.Catalog
	}
	addMember := func(m Member) {
		c := newer()
		c.Members = append(slices.Clone(c.Members), m)
	}
	for name, tc := range map[string]struct {
		change func()
		want   string // part of the error, or the wait
	}{
		"default wait":       {func() {}, "2m6s"},
		"longer MaxTTL":      {func() { newer().MaxTTL = 3 * time.Minute }, "4m12s"},
		"unfinished wait":    {func() { newer().Wait = 190 * time.Second }, "3m10s"},
		"same generation":    {func() { newer().Generation = 1 }, "already has generation 1"},
		"empty directory":    {func() { s[0].Retired = nil }, "node 1 does not answer with its data directory"},
		"replaced directory": {func() { s[0].Retired.Store = "old" }, "node 1 does not answer with its data directory"},
		"member added":       {func() { addMember(Member{ID: 4, Store: "4a"}) }, "node 4 does not answer"},
	} {
		s = healthySurvey(t, 3, 0).wipe(3)
		old := s[0].Catalog
		r := mustPlan(t, s, RecoveryRequest{Lost: []NodeID{3}, MaxTTL: 20 * time.Second})
		s.commit(r, 1, 2, 3)
		tc.change()
		c, err := propose(r, s)
		if err != nil {
			require.ErrorContains(t, err, tc.want, name)
			continue
		}
		require.Equal(t, tc.want, c.Wait.String(), name)
		require.False(t, c.Supersedes(old), "before the bootstrap completes")
		require.True(t, c.next().Supersedes(old))
	}
}

func propose(r *Recovery, s Survey) (*Catalog, error) {
	b := r.Bootstrap()
	reports := Reports{}
	for _, n := range s {
		reports[n.Node] = Report{Address: n.Address, Store: n.Store, Bootstrap: &b, Retired: n.Retired}
	}
	return r.Propose(reports, time.Unix(0, 0))
}

func TestRecovery_TwoEmptyNodes(t *testing.T) {
	s := healthySurvey(t, 3, 0)
	old := s[0].Catalog
	s = s.wipe(1, 2)[:2]
	r := mustPlan(t, s, RecoveryRequest{Force: true})
	c, err := propose(r, s.commit(r, 1, 2))
	require.NoError(t, err)
	require.NoError(t, c.Check())
	require.Len(t, c.Members, 2)
	for _, g := range c.Groups {
		require.Equal(t, []ReplicaID{1}, g.Initial)
	}
	require.True(t, c.next().Supersedes(old), "a directory that was declared lost must be superseded")
}

// All old members must retire and confirm, but only one stays.
func TestRecovery_ToOneMember(t *testing.T) {
	s := healthySurvey(t, 3, 0)
	r := mustPlan(t, s, RecoveryRequest{Size: 1})
	c, err := propose(r, s.commit(r, 1, 2, 3))
	require.NoError(t, err)
	require.Len(t, c.Members, 3)
	c = c.next().Plan(Reports{}, Times{})
	require.NoError(t, c.Check())
	require.Len(t, c.Members, 1)
}

// A process whose storage has failed keeps an old catalog, in which another node may have a member's name.
func TestSurvey_QualifiesReusedName(t *testing.T) {
	s := healthySurvey(t, 3, 0).wipe(2, 3)
	s[0].Catalog.Members[2].Name = "c"
	outdated := &Catalog{ID: s[0].Catalog.ID, Members: []Member{{ID: 9, Name: "c"}}}
	_, err := append(s, NodeState{Node: 8, Failure: "EIO", Catalog: outdated}).Plan(RecoveryRequest{})
	require.ErrorContains(t, err, "--lost node 2,c#3`")
}
