package clustersim

import (
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
)

// silenceLeaders isolates the leader of a group several times while another process has requests.
// Each silence is shorter than the election timeout, and may end just before or after the limit of
// protocol.PeerSilence. The leader thus returns during the pings, the suspicions, the election or
// the switch of its clients. Other faults last too long to produce such false alarms.
func (r *run) silenceLeaders(*node) effect {
	const silences = 3
	var affected []*node
	for range silences {
		group := history.Pick(r.rng, r.admin.process.Coordinator.Status().Groups...)
		i := slices.IndexFunc(r.members, func(n *node) bool { return n.leads(group.Group) })
		if i < 0 {
			continue
		}
		leader := r.members[i]
		affected = append(affected, leader)
		duration := r.upTo(r.ElectionTimeout / 2)
		r.logf("  %v for %v", leader, duration)
		r.network.Isolate(leader.address)
		r.writeWithoutWaiting(history.Pick(r.rng, without(r.nodes(), leader)...))
		time.Sleep(duration)
		if slices.ContainsFunc(without(r.members, leader), func(n *node) bool { return n.leads(group.Group) }) {
			r.reached.add("silent leaders replaced early", 1)
		}
		r.network.Rejoin(leader.address)
		time.Sleep(r.upTo(r.ElectionTimeout))
	}
	return affects(affected...)
}

// expectResponses makes the monitor report a follower that finds its leader silent. The check
// begins once the faults of earlier rounds have lost their effect, which may be after the outage's
// end.
func (r *run) expectResponses(end time.Time) {
	const stallReplacedWithin = 10 * time.Second
	from := r.healedAt.Add(stallReplacedWithin + 3*r.ElectionTimeout)
	r.network.Monitor.ExpectResponses(from)
	if from.Before(end) {
		r.reached.add("outages without a silent leader checked", 1)
	}
}

// leads reports whether the running member n considers itself the leader of a group.
func (n *node) leads(group int) bool {
	return slices.ContainsFunc(n.process.Coordinator.Status().Groups, func(g coordinator.GroupStatus) bool {
		return g.Group == group && g.Hosted && g.Leader == n.id
	})
}
