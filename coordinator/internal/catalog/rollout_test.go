package catalog

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/palisade-go/palisade/statemachine"
)

// Each case starts from a round of the new, empty node 9, which has found only itself. The
// members of the cluster c are the nodes 1 to 3.
func TestCheckRollout(t *testing.T) {
	const (
		needsQuorum = "ready with a quorum"
		down        = "ready after 5s"
		stalled     = "ready after 30s"
		unresolved  = "cannot resolve the seed typo:1.*publishNotReadyAddresses"
		unlisted    = "do not lead to this process.*publishNotReadyAddresses"
		previous    = "previous:1"
	)
	var (
		refused  = errors.New("refused")
		timeout  = errors.New("timeout")
		rejected = errors.New("unknown authority")
		typo     = []string{"typo:1"}

		c = clusterOf(t, 1, 2, 3)
		r Round
	)
	fail := func(err error, nodes ...NodeID) {
		for _, node := range nodes {
			r.Lookup.Addresses = append(r.Lookup.Addresses, address(node))
			r.Errors[address(node)] = err
		}
	}
	// run adds members that are ready. The first leads all groups, unless term is 0.
	run := func(term uint64, nodes ...NodeID) {
		for _, node := range nodes {
			r.add(c, node)
			a := &r.Answers[len(r.Answers)-1]
			replica := ReplicaReport{ID: ReplicaID(node), Term: term}
			a.Report.Replicas = map[statemachine.GroupID]ReplicaReport{1: replica, 2: replica}
			a.Ready = true
			term = 0
		}
	}
	// restart makes the asker member 1, on persistent storage.
	restart := func() {
		r.Answers = nil
		r.Lookup = Lookup{}
		run(0, 1)
		r.Answers[0].Ready = false
		r.Answers[0].Report.Ephemeral = false
	}

	for name, tc := range map[string]struct {
		want   string
		change func()
	}{
		"healthy cluster":                {needsQuorum, func() { run(1, 1, 2, 3) }},
		"first deployment":               {down, func() { r.add(nil, 7, 8) }},
		"old pods crash or do not embed": {down, func() { fail(refused, 1, 2, 3) }},
		"wrong CA":                       {needsQuorum, func() { fail(rejected, 1, 2, 3) }},
		"election":                       {stalled, func() { run(0, 1, 2) }},
		"two pods deleted":               {down, func() { run(0, 1) }},
		"misspelled seed":                {unresolved, func() { r.Lookup = Lookup{Unresolved: typo} }},
		"seeds lead nowhere":             {unlisted, func() { r.Lookup = Lookup{} }},
		"seeds lead only to itself":      {"1 of 3 processes", func() {}},
		"seeds lead only to new pods":    {"2 of 3 processes", func() { r.add(nil, 8) }},
		"size 1":                         {down, func() { r.Answers[0].Config.Size = 1 }},
		"first pod of an ordered start":  {down, func() { r.Answers[0].Report.Ephemeral = false }},
		"ordered restart, a seed for each pod": {down, func() {
			restart()
			r.Lookup.Unresolved = typo
		}},
		"new machine, and the other seeds are misspelled": {unresolved, func() {
			r.Answers[0].Report.Ephemeral = false
			r.Lookup.Unresolved = typo
		}},
		"only itself is ready with the seed": {unresolved, func() {
			r.Lookup.Unresolved = typo
			r.Answers[0].Lookup = r.Lookup
			r.Answers[0].Ready = true
		}},
		"one seed fails everywhere, and the others omit it": {unlisted, func() {
			r.Lookup = Lookup{Unresolved: typo}
			run(1, 1, 2, 3)
			r.Answers[1].Lookup.Unresolved = typo
		}},
		"one member is down": {needsQuorum, func() {
			run(1, 1, 2)
			fail(refused, 3)
		}},
		"network policy admits only the new pods": {needsQuorum, func() {
			r.add(nil, 7, 8)
			fail(timeout, 1, 2, 3)
		}},
		"wrong CA while one member is down": {needsQuorum, func() {
			fail(rejected, 1, 2)
			fail(refused, 3)
		}},
		"wrong CA keeps its own vote from the quorum": {needsQuorum, func() {
			restart()
			fail(rejected, 2)
			fail(refused, 3)
		}},
		"own certificate has expired": {unlisted, func() {
			r.Answers[0].At = ""
			fail(refused, 1, 2, 3)
		}},
		"two crash, and one machine is dead": {down, func() {
			fail(refused, 1, 2)
			fail(timeout, 3)
		}},
		"two machines are dead": {down, func() {
			run(0, 1)
			fail(timeout, 2, 3)
		}},
		"the same by a member of its own release": {needsQuorum, func() {
			run(0, 1)
			r.Answers[1].Ready = false
			fail(timeout, 2, 3)
		}},
		"firewall refuses it, and not the follower": {needsQuorum, func() {
			run(0, 1)
			r.Answers[1].Report.Connected = []StoreID{"store-2"}
			fail(refused, 2, 3)
		}},
		"two stores have failed": {down, func() {
			run(0, 1, 2, 3)
			r.Answers[1].Report.Failed = true
			r.Answers[2].Report.Failed = true
		}},
		"late store of a lost cluster": {needsQuorum, func() {
			run(1, 1, 2, 3)
			r.add(clusterOf(t, 4, 5, 6), 4)
		}},
		"Service omits unready pods": {unlisted, func() {
			r.Lookup = Lookup{}
			run(1, 1, 2, 3)
		}},
		"the same during an outage": {unlisted, func() {
			r.Lookup = Lookup{}
			fail(refused, 1, 2, 3)
		}},
		"second seed misspelled in the whole release": {unresolved, func() {
			r.add(nil, 7, 8)
			r.Lookup.Unresolved = typo
			r.Answers[1].Lookup.Unresolved = typo
		}},
		"fix of a misspelled seed": {down, func() {
			r.add(nil, 7, 8)
			r.Answers[1].Lookup.Unresolved = typo
		}},
		"restart with a misspelled seed": {unresolved, func() {
			restart()
			run(1, 2, 3)
			r.Lookup = Lookup{Unresolved: typo}
		}},
		"a seed for each member, and one is gone": {needsQuorum, func() {
			restart()
			run(1, 2)
			r.Answers[1].Ready = false
			r.Lookup.Unresolved = typo
		}},
		"second seed misspelled while a member is down": {unresolved, func() {
			run(1, 1, 2)
			r.Lookup.Unresolved = typo
		}},
		"restart while DNS is down": {needsQuorum, func() {
			restart()
			run(1, 2, 3)
			r.Lookup = Lookup{Unresolved: typo}
			r.Answers[1].Lookup.Unresolved = typo
		}},
		"restart with localhost as the seed": {"1 of 3 processes", func() {
			restart()
			run(1, 2, 3)
			r.Lookup.Addresses = []string{address(1)}
		}},
		"restart with a misspelled seed while the others are down": {unresolved, func() {
			restart()
			r.Lookup = Lookup{Unresolved: typo}
		}},
		"the same with a second seed": {unresolved, func() {
			restart()
			fail(refused, 2, 3)
			r.Lookup.Unresolved = typo
		}},
		"second pod of an ordered start": {down, func() {
			r.Answers[0].Report.Ephemeral = false
			r.add(nil, 8)
		}},
		"leader whose voters the catalog does not list yet": {stalled, func() {
			run(1, 1)
			fail(refused, 2, 3)
		}},
		"election in only the first group": {stalled, func() {
			run(1, 1, 2, 3)
			r.Answers[1].Report.Replicas[1] = ReplicaReport{ID: 1}
		}},
		"a spare is connected to the last member": {down, func() {
			run(0, 1, 8)
			r.Answers[2].Report.Connected = []StoreID{"store-1"}
		}},
		"only a process outside the cluster is ready": {needsQuorum, func() {
			r.add(c, 1)
			r.add(nil, 8)
			r.Answers[2].Ready = true
			fail(timeout, 2, 3)
		}},
		"restart behind a DNS cache": {needsQuorum, func() {
			restart()
			run(1, 2, 3)
			r.Lookup.Addresses[0] = previous
		}},
	} {
		r = roundOf(nil, 9)
		r.Errors = map[string]error{}
		tc.change()
		r.Answers[0].Report.ElectionTimeout = time.Second

		check := r.CheckRollout(previous, func(err error) bool { return errors.Is(err, refused) })
		got := needsQuorum
		if check.DownAfter > 0 {
			got = fmt.Sprint("ready after ", check.DownAfter)
		} else if check.SeedsErr != nil {
			got = check.SeedsErr.Error()
		}
		assert.Regexp(t, tc.want, got, name)
	}
}
