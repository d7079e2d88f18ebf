package catalog

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// emptyAnswer returns the answer of a process with an empty, ephemeral store.
func emptyAnswer(node NodeID) Answer {
	return Answer{
		Node:   node,
		At:     address(node),
		Report: Report{Address: address(node), Store: StoreID(fmt.Sprint("store-", node)), Ephemeral: true},
		Config: Bootstrap{Settings: Settings{Size: 3, MaxTTL: time.Minute}, Groups: 2},
	}
}

// roundOf returns a complete round of the given nodes. All have the catalog c, which may be nil.
func roundOf(c *Catalog, nodes ...NodeID) (r Round) {
	r.add(c, nodes...)
	return r
}

// add lists further nodes, which answer with c.
func (r *Round) add(c *Catalog, nodes ...NodeID) {
	for _, node := range nodes {
		a := emptyAnswer(node)
		a.Catalog = c
		r.Answers = append(r.Answers, a)
		r.Lookup.Addresses = append(r.Lookup.Addresses, a.At)
	}
}

// retire makes a the answer of a process that has retired its store.
func (a *Answer) retire(order *Order) {
	a.Retired = &Retirement{Catalog: a.Remembered(), Order: order}
	a.Catalog = nil
	a.Report.Store += "'"
}

// clusterOf returns the first catalog of the given nodes. The lower the first one's ID, the older
// the cluster.
func clusterOf(t testing.TB, nodes ...NodeID) *Catalog {
	r := roundOf(nil, nodes...)
	r.Ended = time.Unix(int64(nodes[0]), 0)
	c, err := r.Propose(nodes[0])
	require.NoError(t, err)
	c.Wait = 0
	return c
}

// at returns r as if it were made at the given second.
func (r Round) at(second int64) Round {
	r.Began = time.Unix(second, 0)
	r.Ended = r.Began
	return r
}

// outcome repeats r once a second, and describes the first decision of its first process.
func outcome(r Round) string {
	var d Decider
	for second := range int64(100) {
		switch decision := d.Decide(r.at(second), r.Answers[0]); {
		case decision.Retire != "":
			return fmt.Sprintf("%s after %ds", decision.Retire, second)
		case decision.Join != nil:
			return fmt.Sprint("joins ", decision.Join.Members[0].ID)
		}
	}
	return "stays"
}

// Each case starts from a round of node 1, the only member that is left, with the spares 4 and 5.
func TestDecide_Loss(t *testing.T) {
	const stays, retires = "stays", "lost after 60s"
	learner := Replica{ID: 9, Store: "store-9"}
	report := func(r *Round, replica ReplicaReport) {
		r.Answers[0].Report.Replicas = map[statemachine.GroupID]ReplicaReport{2: replica}
	}
	for name, tc := range map[string]struct {
		want   string
		change func(*Round, *Catalog)
	}{
		"two of three lost":           {retires, func(*Round, *Catalog) {}},
		"majority answers":            {stays, func(r *Round, c *Catalog) { r.add(c, 2) }},
		"member has no catalog":       {stays, func(r *Round, _ *Catalog) { r.add(nil, 2) }},
		"member has another":          {retires, func(r *Round, _ *Catalog) { r.add(clusterOf(t, 2, 7, 8), 2) }},
		"silent address":              {stays, func(r *Round, _ *Catalog) { r.Lookup.Addresses = append(r.Lookup.Addresses, address(2)) }},
		"a peer's silent address":     {stays, func(r *Round, _ *Catalog) { r.Answers[1].Lookup.Addresses = []string{address(2)} }},
		"failed lookup":               {stays, func(r *Round, _ *Catalog) { r.Lookup.Unresolved = []string{"peers:1"} }},
		"a peer's failed lookup":      {stays, func(r *Round, _ *Catalog) { r.Answers[1].Lookup.Unresolved = []string{"peers:1"} }},
		"one is stopping":             {stays, func(r *Round, _ *Catalog) { r.Answers[1].Report.Stopping = true }},
		"one at two addresses":        {stays, func(r *Round, _ *Catalog) { r.Answers[2].Node = 4 }},
		"one has a higher size":       {stays, func(r *Round, _ *Catalog) { r.Answers[1].Config.Size = 5 }},
		"one has other groups":        {stays, func(r *Round, _ *Catalog) { r.Answers[1].Config.Groups = 5 }},
		"one is persistent":           {stays, func(r *Round, _ *Catalog) { r.Answers[1].Report.Ephemeral = false }},
		"repair is off":               {stays, func(_ *Round, c *Catalog) { c.AutoRepair.Disabled = true }},
		"member after a peer":         {retires, func(r *Round, _ *Catalog) { r.Answers[1].retire(nil) }},
		"spare":                       {retires, func(r *Round, _ *Catalog) { slices.Reverse(r.Answers) }},
		"empty":                       {"joins 1", func(r *Round, _ *Catalog) { r.Answers[0] = emptyAnswer(6) }},
		"retired":                     {stays, func(r *Round, _ *Catalog) { r.Answers[0].retire(nil) }},
		"order":                       {"order after 0s", func(r *Round, c *Catalog) { r.Answers[1].retire(&Order{Clusters: []ClusterID{c.ID}}) }},
		"a missing one is persistent": {stays, func(_ *Round, c *Catalog) { c.Members[1].Ephemeral = false }},
		"restarted alone with size 1": {stays, func(r *Round, c *Catalog) {
			*r = roundOf(c, 1)
			r.Answers[0].Config.Size = 1
		}},
		"refused connection": {stays, func(r *Round, _ *Catalog) {
			r.Lookup.Addresses = append(r.Lookup.Addresses, address(2))
			r.Errors = map[string]error{address(2): errors.New("connection refused")}
		}},
		"order for another cluster": {stays, func(r *Round, c *Catalog) {
			r.Lookup.Addresses = append(r.Lookup.Addresses, address(2))
			r.Answers[1].retire(&Order{Clusters: []ClusterID{c.ID + 1}, Stopped: []string{address(2)}})
		}},
		"spare after a peer": {"lost after 0s", func(r *Round, _ *Catalog) {
			r.Answers[0].retire(nil)
			slices.Reverse(r.Answers)
		}},
		"spare after a peer of another cluster": {retires, func(r *Round, _ *Catalog) {
			r.add(clusterOf(t, 6, 7, 8), 6)
			r.Answers[3].retire(nil)
			slices.Reverse(r.Answers[:3])
		}},
		"unreadable catalog": {retires, func(r *Round, _ *Catalog) {
			*r = roundOf(nil, 1, 4, 5)
			r.Answers[0].Rejoin = true
		}},
		"retired, and the majority returns": {"joins 1", func(r *Round, c *Catalog) {
			r.Answers[0].retire(nil)
			r.add(c, 2, 3)
		}},
		"majority with a failed store": {stays, func(r *Round, c *Catalog) {
			r.add(c, 2)
			r.Answers[3].Report.Failed = true
		}},
		"majority, and a late store of a higher generation": {stays, func(r *Round, c *Catalog) {
			dead := clusterOf(t, 6, 7, 8)
			dead.Origin = c.Origin
			dead.Generation = 5
			r.add(dead, 6)
			r.add(c, 2)
		}},
		"majority in a newer catalog": {stays, func(r *Round, c *Catalog) {
			newer := c.next()
			newer.Groups = clusterOf(t, 1, 4, 5).Groups
			r.Answers[2].Catalog = newer
		}},
		"majority with a conflict": {retires, func(r *Round, c *Catalog) {
			r.add(c, 2)
			report(r, ReplicaReport{Term: 1, Conflicts: []ReplicaID{2}})
		}},
		"majority unless a lost learner votes": {retires, func(r *Round, c *Catalog) {
			r.add(c, 2)
			c.Groups[1].Replicas = append(c.Groups[1].Replicas, learner)
		}},
		"the same with a leader": {stays, func(r *Round, c *Catalog) {
			r.add(c, 2)
			c.Groups[1].Replicas = append(c.Groups[1].Replicas, learner)
			report(r, ReplicaReport{Term: 1})
		}},
		"majority unless a voter was removed": {retires, func(r *Round, c *Catalog) {
			r.add(c, 2, 9)
			c.Groups[1].Replicas = append(c.Groups[1].Replicas, learner)
			c.Groups[1].Replicas[1].Leaving = true
		}},
	} {
		c := clusterOf(t, 1, 2, 3)
		r := roundOf(c, 1, 4, 5)
		tc.change(&r, c)
		require.Equal(t, tc.want, outcome(r), name)
	}
}

func TestDecide_NeedsConsecutiveRounds(t *testing.T) {
	c := clusterOf(t, 1, 2, 3)
	lost := roundOf(c, 1, 4, 5)
	incomplete := roundOf(c, 1, 4, 5)
	incomplete.Lookup.Unresolved = []string{"peers:1"}
	slow := lost.at(65)
	slow.Began = time.Unix(55, 0)
	for name, rounds := range map[string][]Round{
		"one finds a majority":    {lost.at(0), lost.at(20), roundOf(c, 1, 2, 5).at(30), lost.at(40), lost.at(60)},
		"the first is incomplete": {incomplete.at(0), lost.at(20), lost.at(40), lost.at(60)},
		"the last is incomplete":  {lost.at(0), lost.at(20), lost.at(40), incomplete.at(60)},
		"most are incomplete":     {lost.at(0), incomplete.at(20), incomplete.at(40), lost.at(60)},
		"the process pauses":      {lost.at(0), lost.at(60)},
		"the lookup is early":     {lost.at(0), lost.at(20), lost.at(40), slow},
	} {
		var d Decider
		for _, r := range rounds {
			require.Zero(t, d.Decide(r, r.Answers[0]), name)
		}
	}

	var d Decider
	for _, r := range []Round{lost.at(0), lost.at(20), incomplete.at(30), lost.at(40)} {
		d.Decide(r, r.Answers[0])
	}
	require.Equal(t, CauseLost, d.Decide(lost.at(60), lost.Answers[0]).Retire, "one failed lookup does not start the minute again")
}

// In each case, node 1 and the spares 4 to 6 have found the cluster lost for 40 seconds. Other
// rounds follow for 40 seconds, or none. The result is the second in which the next rounds make
// node 1 retire.
func TestDecide_KeepsProgress(t *testing.T) {
	const counted, resumed, restarted = 80, 100, 140
	c := clusterOf(t, 1, 2, 3)
	lost := roundOf(c, 1, 4, 5, 6)
	rest := roundOf(c, 1, 4, 5)
	withSilent := func(node NodeID) Round {
		r := roundOf(c, 1, 4, 5)
		r.Lookup.Addresses = append(r.Lookup.Addresses, address(node))
		return r
	}
	reused := roundOf(c, 1, 4, 5)
	reused.Answers[2].Node = 7
	// The asker's own answer has no address, until it has reached itself at one.
	local := roundOf(c, 1, 1, 4, 5)
	local.Answers[0].At = ""
	for name, tc := range map[string]struct {
		want            int64
		meanwhile, next Round
	}{
		"a known address is silent":      {counted, withSilent(6), rest},
		"too few processes":              {counted, roundOf(c, 1, 4), rest},
		"an unknown address is silent":   {restarted, withSilent(7), rest},
		"a majority answers":             {restarted, roundOf(c, 1, 2, 4), rest},
		"known processes have a cluster": {restarted, roundOf(clusterOf(t, 1, 4, 5), 1, 4, 5), rest},
		"restart, and a local answer":    {resumed, Round{}, local},
		"restart":                        {resumed, Round{}, rest},
		"restart, and a new process":     {restarted, Round{}, roundOf(c, 1, 4, 7)},
		"restart, and a reused address":  {restarted, Round{}, reused},
	} {
		var d Decider
		self := lost.Answers[0]
		for second := range int64(41) {
			require.Zero(t, d.Decide(lost.at(second), self), name)
		}
		if tc.meanwhile.Answers == nil {
			d = ResumeDecider(d.Progress())
			first := roundOf(c, 1, 4, 5)
			first.Answers[1].Lookup.Unresolved = []string{"peers:1"} // it has just restarted too
			require.Zero(t, d.Decide(first.at(counted-1), self), name)
		} else {
			for second := int64(41); second < counted; second++ {
				require.Zero(t, d.Decide(tc.meanwhile.at(second), self), name)
			}
		}
		for second := int64(counted); second < tc.want; second++ {
			require.Zero(t, d.Decide(tc.next.at(second), self), name)
		}
		require.Equal(t, CauseLost, d.Decide(tc.next.at(tc.want), self).Retire, name)
	}
}

// ResumeDecider counts any stored progress as time without a whole cluster.
func TestDecide_StoresNoProgressOfYield(t *testing.T) {
	r := roundOf(clusterOf(t, 1, 2, 3), 1, 2, 3)
	r.Lookup = Lookup{}
	r.add(clusterOf(t, 4, 5, 6), 4, 5, 6)
	var d Decider
	for second := range int64(30) {
		d.Decide(r.at(second), r.Answers[0])
	}
	require.True(t, d.MayYield())
	require.Zero(t, d.Progress())
}

// Each case starts from a round of node 1, whose seeds lead only to a later cluster.
func TestDecide_TwoClusters(t *testing.T) {
	const stays, yields, superseded = "stays", "yield after 60s", "yield after 0s"
	for name, tc := range map[string]struct {
		want   string
		change func(r *Round, own, other *Catalog)
	}{
		"unlisted":             {yields, func(*Round, *Catalog, *Catalog) {}},
		"listed by the other":  {stays, func(r *Round, _, _ *Catalog) { r.Answers[3].Lookup.Addresses = []string{address(2)} }},
		"silent address":       {stays, func(r *Round, _, _ *Catalog) { r.Lookup.Addresses = append(r.Lookup.Addresses, address(9)) }},
		"persistent":           {stays, func(r *Round, _, _ *Catalog) { r.Answers[1].Report.Ephemeral = false }},
		"repair is off":        {stays, func(_ *Round, own, _ *Catalog) { own.AutoRepair.Disabled = true }},
		"older first ancestor": {superseded, func(_ *Round, own, other *Catalog) { other.Origin = own.Origin - 1 }},
		"the other has not reset its wait": {stays, func(r *Round, _, other *Catalog) {
			r.Answers[0].Report.Connected = []StoreID{"store-2"}
			other.Waited = time.Second
		}},
		"the other has reset its wait": {yields, func(r *Round, _, _ *Catalog) {
			r.Answers[0].Report.Connected = []StoreID{"store-2"}
		}},
		"older, but lost": {stays, func(r *Round, own, other *Catalog) {
			other.Origin = own.Origin - 1
			r.Answers = r.Answers[:4]
		}},
		"next generation": {superseded, func(_ *Round, own, other *Catalog) {
			other.Origin = own.Origin
			other.Generation = 1
		}},
		"unrelated higher generation": {stays, func(r *Round, _, other *Catalog) {
			r.Lookup.Addresses = append(r.Lookup.Addresses, address(1))
			other.Generation = 1
		}},
		"listed, but lost": {yields, func(r *Round, _, _ *Catalog) {
			r.Lookup.Addresses = append(r.Lookup.Addresses, address(1))
			r.Answers = slices.Delete(r.Answers, 1, 3)
		}},
	} {
		own, other := clusterOf(t, 1, 2, 3), clusterOf(t, 4, 5, 6)
		r := roundOf(own, 1, 2, 3)
		r.Lookup = Lookup{}
		r.add(other, 4, 5, 6)
		tc.change(&r, own, other)
		require.Equal(t, tc.want, outcome(r), name)
		require.NotEqual(t, own.Supersedes(other), other.Supersedes(own), name)
	}
}

func TestDecide_YieldDespiteSilentAddress(t *testing.T) {
	complete := roundOf(clusterOf(t, 1, 2, 3), 1, 2, 3)
	complete.Lookup = Lookup{}
	complete.add(clusterOf(t, 4, 5, 6), 4, 5, 6)
	self := complete.Answers[0]
	incomplete := complete
	incomplete.Lookup.Unresolved = []string{"peers:1"}

	var d Decider
	for _, r := range []Round{incomplete.at(0), complete.at(10), incomplete.at(20), complete.at(40), incomplete.at(70)} {
		require.Zero(t, d.Decide(r, self))
		require.True(t, d.MayYield())
		require.True(t, d.Pending())
	}
	require.Equal(t, CauseYield, d.Decide(complete.at(70), self).Retire)

	incomplete.Lookup.Addresses = []string{self.At}
	d.Decide(incomplete.at(71), self)
	require.False(t, d.MayYield(), "a cluster that is listed stays")
}

func TestOutage(t *testing.T) {
	c := clusterOf(t, 1, 2, 3)
	r := roundOf(c, 1, 4, 5)
	var d Decider
	d.Decide(r.at(0), r.Answers[0])
	require.Equal(t, Diagnosis{
		Problem:  "no quorum in any group, because the data of node 2, node 3 is lost or unreachable",
		Effect:   "the cluster recovers by itself, and locks return in about 1m53s",
		NextStep: "wait, and keep the processes running",
	}, d.Outage(r.at(10)))

	require.Zero(t, d.Progress(), "before the first checkpoint")
	require.Contains(t, d.Outage(roundOf(c, 1, 4).at(10)).Effect, "2m3s", "a blocked recovery has no countdown")

	d = Decider{}
	require.Regexp(t, "2 of the 3 processes.*someone must act.*start the others", d.Outage(roundOf(c, 1, 4)))
	r.Answers[1].Lookup.Addresses = []string{"silent:1"}
	require.Regexp(t, "no answer from silent:1.*recovery is blocked.*2m3s.*someone must act.*machine is off.*recover --stopped", d.Outage(r))
	c.AutoRepair.Disabled = true
	require.Regexp(t, "silent:1.*automatic repair is off.*palisadectl recover.*someone must act", d.Outage(r))
	r.add(c, 2)
	require.Empty(t, d.Outage(r))
}

func TestOutage_NamesSilentMember(t *testing.T) {
	c := clusterOf(t, 1, 2, 3)
	c.Members[1].Name = "pod-b"
	r := roundOf(c, 1)
	r.Lookup.Addresses = append(r.Lookup.Addresses, address(2), "unknown:1")
	require.Contains(t, new(Decider).Outage(r).String(), "no answer from "+address(2)+" (last known as pod-b), unknown:1;")
}

func TestPlanRecovery(t *testing.T) {
	stopped := []string{address(2)}
	for want, tc := range map[string]struct {
		change  func(*Round, *Catalog)
		stopped []string // these two overcome the refusal, if either is set
		replace bool
	}{
		"no answer from " + address(2): {stopped: stopped, change: func(r *Round, _ *Catalog) { r.Answers[1].Lookup.Addresses = stopped }},
		"cannot resolve":               {stopped: stopped, change: func(r *Round, _ *Catalog) { r.Lookup.Unresolved = stopped }},
		"--replace":                    {replace: true, change: func(r *Round, c *Catalog) { r.add(c, 2) }},
		"lead to 2 of the 3":           {change: func(r *Round, c *Catalog) { *r = roundOf(c, 1, 4) }},
		"Groups is 2 and 3":            {change: func(r *Round, _ *Catalog) { r.Answers[1].Config.Groups = 3 }},
		"stopped using its store":      {change: func(r *Round, _ *Catalog) { r.Answers[1].Report.Failed = true }},
		"majority of its data": {stopped: stopped, change: func(r *Round, c *Catalog) {
			r.add(c, 2)
			r.Answers[3].Report.Failed = true
		}},
		"both have a quorum": {change: func(r *Round, c *Catalog) {
			r.add(c, 2)
			r.add(clusterOf(t, 6, 7, 8), 6, 7)
		}},
	} {
		c := clusterOf(t, 1, 2, 3)
		r := roundOf(c, 1, 4, 5)
		tc.change(&r, c)
		_, err := r.PlanRecovery(nil, false)
		require.ErrorIs(t, err, ErrUnsafeChange, want)
		require.ErrorContains(t, err, want)

		_, err = r.PlanRecovery(stopped, false)
		require.Equal(t, tc.stopped != nil, err == nil, want)
		_, err = r.PlanRecovery(nil, true)
		require.Equal(t, tc.replace, err == nil, want)
	}
}

func TestOrder_TakesEffectOnce(t *testing.T) {
	r := roundOf(clusterOf(t, 1, 2, 3), 1, 4, 5)
	plan, err := r.PlanRecovery([]string{address(2)}, false)
	require.NoError(t, err)
	self := r.Answers[0]
	require.Equal(t, Decision{Retire: CauseOrder, Order: plan.Order}, plan.Order.Decide(self))
	self.retire(plan.Order)
	require.Zero(t, plan.Order.Decide(self))

	wider := &Order{Stopped: []string{address(3)}}
	require.Equal(t, []string{address(2), address(3)}, wider.Decide(self).Order.Stopped)
	require.Zero(t, plan.Order.Decide(Answer{Catalog: clusterOf(t, 1, 4, 5)}), "in the next cluster")
}
