package leadership

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/statemachine"
)

type (
	groupID = statemachine.GroupID
	nodeID  = statemachine.NodeID
)

// newInput returns the input of node 1 in a cluster of three, whose groups have the given leaders.
func newInput(leaders ...nodeID) Input {
	in := Input{Catalog: &catalog.Catalog{}, Reports: catalog.Reports{}, Transferring: map[groupID]bool{}}
	for node := nodeID(1); node <= 3; node++ {
		in.Reports[node] = catalog.Report{Replicas: map[groupID]catalog.ReplicaReport{}}
	}
	for range leaders {
		voters := []catalog.Replica{{ID: 1, Voter: true}, {ID: 2, Voter: true}, {ID: 3, Voter: true}}
		in.Catalog.Groups = append(in.Catalog.Groups, catalog.Group{Replicas: voters})
	}
	lead(leaders...)(&in)
	return in
}

// lead sets the leader of each group.
func lead(leaders ...nodeID) func(*Input) {
	return func(in *Input) {
		in.Leads = map[groupID]bool{}
		for i, leader := range leaders {
			group := groupID(i + 1)
			in.Leads[group] = leader == 1
			for node, report := range in.Reports {
				replica := catalog.ReplicaReport{ID: catalog.ReplicaID(node)}
				if node == leader {
					replica.Term = 1
				}
				report.Replicas[group] = replica
			}
		}
	}
}

func slowPeer(node nodeID) func(*Input) {
	return func(in *Input) {
		report := in.Reports[node]
		report.Slow = true
		report.Draining = true
		in.Reports[node] = report
	}
}

func lowDisk(in *Input) { in.LowDisk = true }
func slow(in *Input)    { in.Slow = true }

func TestPlan(t *testing.T) {
	// changes maps a time in seconds, which are also election timeouts, to the changes at that
	// time.
	type changes map[int][]func(*Input)
	for name, tc := range map[string]struct {
		leaders []nodeID
		balance bool
		changes changes
		seconds int
		want    []string // time, group, reason, target and rotation of each transfer
	}{
		"healthy": {leaders: []nodeID{1, 1, 1, 1}, balance: true, seconds: 100},
		"closing ignores backoffs and running transfers": {
			leaders: []nodeID{1, 2, 1}, seconds: 1,
			changes: changes{0: {lowDisk}, 1: {func(in *Input) { in.Transferring[1] = true }, func(in *Input) { in.Closing = true }}},
			want:    []string{"0s g1 low disk space to 0 r1", "0s g3 low disk space to 0 r1", "1s g1 closing to 0 r0", "1s g3 closing to 0 r0"},
		},
		"constant backoff while attempts fail": {
			leaders: []nodeID{1, 2}, seconds: 6, changes: changes{1: {lowDisk}},
			want: []string{"1s g1 low disk space to 0 r1", "3s g1 low disk space to 0 r2", "5s g1 low disk space to 0 r3"},
		},
		"recovery resets the backoff": {
			leaders: []nodeID{1}, seconds: 2,
			changes: changes{0: {slow, func(in *Input) { in.Slack = time.Minute }}, 1: {func(in *Input) { in.Slow = false }}, 2: {slow}},
			want:    []string{"0s g1 slow to 0 r1", "2s g1 slow to 0 r1"},
		},
		"one attempt at a time": {
			leaders: []nodeID{1}, seconds: 5,
			changes: changes{0: {slow}, 1: {func(in *Input) { in.Transferring[1] = true }}, 5: {func(in *Input) { clear(in.Transferring) }}},
			want:    []string{"0s g1 slow to 0 r1", "5s g1 slow to 0 r2"},
		},
		"slack extends the backoff": {
			leaders: []nodeID{1}, seconds: 5, changes: changes{0: {slow, func(in *Input) { in.Slack = 3 * time.Second }}},
			want: []string{"0s g1 slow to 0 r1", "5s g1 slow to 0 r2"},
		},
		"slow, with slow or unreachable peers": {
			leaders: []nodeID{1}, seconds: 10, changes: changes{0: {slow, slowPeer(2), func(in *Input) { delete(in.Reports, 3) }}},
		},
		"slow, with a fast learner": {
			leaders: []nodeID{1}, seconds: 10,
			changes: changes{0: {slow, slowPeer(2), func(in *Input) { in.Catalog.Groups[0].Replicas[2].Voter = false }}},
		},
		"low on disk space, with slow peers": {
			leaders: []nodeID{1}, changes: changes{0: {lowDisk, slow, slowPeer(2), slowPeer(3)}},
			want: []string{"0s g1 low disk space to 0 r1"},
		},
		"imbalance": {
			leaders: []nodeID{1, 2, 1, 2, 2}, balance: true, seconds: 100, changes: changes{7: {lead(2, 2, 2, 2, 2)}},
			want: []string{"6s g1 imbalance to 2 r1", "6s g3 imbalance to 2 r1"},
		},
		"imbalance at one check only": {leaders: []nodeID{1, 2, 2}, balance: true, seconds: 100, changes: changes{4: {lead(1, 1, 2)}}},
		"imbalance, with another target": {
			leaders: []nodeID{1, 2, 2}, balance: true, seconds: 10, changes: changes{4: {lead(1, 3, 3)}},
			want: []string{"9s g1 imbalance to 3 r1"},
		},
		"imbalance, failing attempts": {
			leaders: []nodeID{1, 2, 2}, balance: true, seconds: 60,
			want: []string{"6s g1 imbalance to 2 r1", "36s g1 imbalance to 2 r2"},
		},
		"imbalance returns after a successful attempt": {
			leaders: []nodeID{1, 2, 2}, balance: true, seconds: 15, changes: changes{7: {lead(2, 2, 2)}, 10: {lead(1, 2, 2)}},
			want: []string{"6s g1 imbalance to 2 r1", "15s g1 imbalance to 2 r1"},
		},
		"a failed attempt to balance delays no other reason": {
			leaders: []nodeID{1, 2, 2}, balance: true, seconds: 7, changes: changes{7: {slow}},
			want: []string{"6s g1 imbalance to 2 r1", "7s g1 slow to 0 r1"},
		},
		"imbalance, with jitter": {
			leaders: []nodeID{1, 2, 2}, balance: true, seconds: 10, changes: changes{0: {func(in *Input) { in.Random = 0.5 }}},
			want: []string{"8s g1 imbalance to 2 r1"},
		},
		"imbalance, with a draining peer": {leaders: []nodeID{1, 2, 2}, balance: true, seconds: 100, changes: changes{0: {slowPeer(2)}}},
		"balancing disabled":              {leaders: []nodeID{1, 2, 2}, seconds: 100},
		"each replica set has its own rotation": {
			leaders: []nodeID{1, 1, 1},
			changes: changes{0: {func(in *Input) { in.Catalog.Groups[1].Replicas[2].ID = 4 }, func(in *Input) { in.Closing = true }}},
			want:    []string{"0s g1 closing to 0 r0", "0s g2 closing to 0 r1", "0s g3 closing to 0 r0"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			planner := New(Config{Node: 1, ElectionTimeout: time.Second, Balance: tc.balance})
			in := newInput(tc.leaders...)
			var plan Plan
			var got []string
			for second := 0; second <= tc.seconds; second++ {
				in.Now = time.Unix(int64(second), 0)
				for _, change := range tc.changes[second] {
					change(&in)
				}
				// Like a member, plan only at the start, after a change and when asked to.
				due := !plan.Next.IsZero() && !in.Now.Before(plan.Next)
				if second > 0 && tc.changes[second] == nil && !due {
					continue
				}
				plan = planner.Plan(in)
				require.True(t, plan.Next.IsZero() || plan.Next.After(in.Now), "the caller would spin")
				for _, transfer := range plan.Transfers {
					got = append(got, fmt.Sprintf("%ds g%d %s to %d r%d", second, transfer.Group, transfer.Reason, transfer.To, transfer.Rotation))
				}
			}
			require.Equal(t, tc.want, got)
		})
	}
}

func TestPlan_BackoffDoublesWhenLeadershipReturns(t *testing.T) {
	for election, want := range map[time.Duration][]int{
		5 * time.Second: {10, 20, 40, 60, 60},
		time.Minute:     {120, 120}, // the limit never shortens the first delay
	} {
		planner := New(Config{Node: 1, ElectionTimeout: election})
		in := newInput(1)
		in.LowDisk = true
		in.Now = time.Unix(0, 0)
		for _, seconds := range want {
			in.Leads[1] = true
			plan := planner.Plan(in)
			require.Len(t, plan.Transfers, 1)
			require.Equal(t, time.Duration(seconds)*time.Second, plan.Next.Sub(in.Now))

			in.Leads[1] = false
			require.Zero(t, planner.Plan(in))
			in.Leads[1] = true
			require.Equal(t, Plan{Next: plan.Next}, planner.Plan(in))
			in.Now = plan.Next
		}
	}
}
