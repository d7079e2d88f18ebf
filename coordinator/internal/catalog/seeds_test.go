package catalog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestProposeAmong(t *testing.T) {
	b := Bootstrap{Settings: Settings{Size: 3, MaxTTL: time.Minute}, Groups: 2}
	participants := func() Reports {
		reports := Reports{}
		for node, zone := range map[NodeID]string{1: "a", 2: "a", 3: "b", 4: "c"} {
			reports[node] = Report{Address: address(node), Store: StoreID(address(node)), Zone: zone, Bootstrap: &b}
		}
		return reports
	}
	c, err := b.ProposeAmong(participants(), 1, time.Time{})
	require.NoError(t, err)
	require.NoError(t, c.Check())
	require.True(t, c.Bootstrapped())
	require.Equal(t, []ReplicaID{1, 3, 4}, c.Groups[1].Initial, "one in each zone")

	_, err = b.ProposeAmong(participants(), 2, time.Time{})
	require.ErrorContains(t, err, "waiting for node 1")
	for want, report := range map[string]Report{
		"has been part of a cluster": {},
		"Size is 3 here and 5 there": {Bootstrap: &Bootstrap{Settings: Settings{Size: 5}}},
		"lead to 2 of the 3":         {Bootstrap: &b, Stopping: true},
	} {
		reports := participants()
		delete(reports, 4)
		reports[3] = report
		_, err := b.ProposeAmong(reports, 1, time.Time{})
		require.ErrorContains(t, err, want)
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

// TestPromises_Exhaustive visits every order of the messages between two proposers, which do not know of each
// other, and the two participants that they share. At most one may bootstrap a cluster. Any request may be
// lost, late or repeated, and any answer lost.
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
