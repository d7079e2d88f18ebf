package clustersim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// faultKind is a kind of fault. It lasts until run.heal, which also restarts the nodes
// that are down.
type faultKind struct {
	name   string
	target target
	// inject applies the fault to a node that its target allows.
	inject func(r *run, n *node) effect
}

// effect is what an injected fault is expected to cause.
type effect struct {
	// affected are the nodes that may lose leases or fail to acquire keys. If the fault is
	// alone in its round, all other nodes must keep working.
	affected []*node
	// checkReaction, if not nil, checks how the cluster has reacted. It runs at the end of
	// the outage, if the fault is alone in its round.
	checkReaction func()
	// responsive is set if the fault leaves all members able to send pings in time. If it is alone
	// in its round, no follower may find its leader silent.
	responsive bool
	skipped    bool
}

func affects(nodes ...*node) effect { return effect{affected: nodes} }

// skipped is the effect of a fault that cannot apply to the cluster.
var skipped = effect{skipped: true}

func (k faultKind) String() string { return k.name }

// target determines the nodes to which a fault can apply, and the faults that it can be
// combined with.
type target int

const (
	anyNode    target = iota // a member or a client
	anyMember                // or a spare
	membership               // a member, which may be down; the fault starts a membership change
	memberData               // a member; it may lose its data, and must then be replaced
	// Such a fault applies to a member or to all of them. It checks the cluster's reaction while it
	// is being injected, so it comes first in its round. Other faults may follow before it heals.
	healthyCluster
)

func (k faultKind) changesMembership() bool { return k.target == membership || k.target == memberData }

// earlyHeal ends the faults so far, without waiting for the cluster. The next fault then meets the
// elections, catch-ups and repairs that they have caused.
var earlyHeal = faultKind{"early heal", anyNode, func(r *run, _ *node) effect {
	r.sleep(r.outage())
	r.stopFailedMembers(nil, nil)
	r.heal()
	return affects()
}}

var faultKinds = []faultKind{
	{"kill", anyNode, func(r *run, n *node) effect {
		r.crash(n, afterKill)
		return affects(n)
	}},
	{"close", anyNode, func(r *run, n *node) effect {
		r.close(n)
		return affects(n)
	}},
	{"kill and restart at once", anyNode, func(r *run, n *node) effect {
		r.crash(n, afterKill)
		r.healMachine(n)
		r.start(n)
		r.startWorkers(n.process)
		return affects(n)
	}},
	{"power loss", anyMember, func(r *run, n *node) effect {
		r.network.Isolate(n.address) // a host without power refuses no connections
		r.crash(n, afterPowerLoss)
		return affects(n)
	}},
	{"power loss everywhere", anyMember, func(r *run, _ *node) effect {
		r.crashTogether(filter(r.members, func(n *node) bool { return n.process != nil }), afterPowerLoss)
		return affects(r.nodes()...)
	}},
	{"power loss during syncs", anyMember, (*run).losePowerDuringSyncs},
	{"pause", anyNode, func(r *run, n *node) effect {
		r.network.Isolate(n.address)
		n.SetFaults(func(f *testcluster.Faults) { f.Paused = true })
		return affects(n)
	}},
	{"slow holder", anyNode, (*run).isolateSlowHolder},
	{"wall clock jump", anyMember, (*run).jumpWallClock},
	{"raised tokens", healthyCluster, (*run).raiseTokens},
	{"isolation", anyNode, func(r *run, n *node) effect {
		r.network.Isolate(n.address)
		return effect{affected: []*node{n}, checkReaction: func() { r.checkUnavailable(n) }}
	}},
	{"partition from the members", anyMember, (*run).partitionFromMembers},
	{"isolation during a burst", healthyCluster, (*run).isolateDuringBurst},
	{"briefly silent leaders", healthyCluster, (*run).silenceLeaders},
	{"one-way black hole", anyNode, onLink(func(r *run, l link) { r.network.BlackHole(l.from, l.to) })},
	{"one-way refusal", anyNode, onLink(func(r *run, l link) { r.network.Partition(l.from, l.to) })},
	{"lossy link", anyNode, onLink(func(r *run, l link) {
		r.network.SetLossRates(l.from, l.to, testcluster.LossRates{Drop: 0.3 * r.rng.Float64(), Duplicate: 0.3 * r.rng.Float64()})
	})},
	{"connection resets", anyNode, onLink(func(r *run, l link) {
		r.network.Drop(l.from, l.to, 0.3*r.rng.Float64())
	})},
	{"slow link", anyNode, onLink(func(r *run, l link) { r.network.Delay(l.from, l.to, 0, r.upTo(2*r.ElectionTimeout)) })},
	{"limited bandwidth", anyNode, onLink(func(r *run, l link) { r.network.Limit(l.from, l.to, history.Pick(r.rng, 1<<10, 16<<10)) })},
	{"group without messages", anyMember, (*run).silenceGroup},
	{"lost message type", anyMember, (*run).loseMessageType},
	{"catch-up on slow links", anyMember, (*run).catchUpSlowly},
	{"stalled connections", anyNode, (*run).stallConnections},
	{"distant regions", anyNode, (*run).separateRegions},
	{"failed region", anyMember, func(r *run, n *node) effect {
		r.separateRegions(n)
		time.Sleep(r.upTo(r.TTL))
		r.network.Isolate(n.address)
		return affects(n)
	}},
	{"DNS outage and restart", anyNode, (*run).restartWithoutDNS},
	{"exchanged addresses", healthyCluster, (*run).exchangeAddresses},
	{"attackers", anyMember, (*run).connectAttackers},
	{"expired certificate", anyNode, (*run).expireCertificate},
	{"slow disk", anyMember, func(r *run, n *node) effect {
		delay := r.ElectionTimeout/10 + r.upTo(r.ElectionTimeout)
		n.SetFaults(func(f *testcluster.Faults) { f.WriteDelay = delay })
		return effect{affected: []*node{n}, responsive: true, checkReaction: func() { r.checkSlowMemberFollows(n) }}
	}},
	{"overload", anyMember, (*run).overload},
	{"flood", anyMember, (*run).flood},
	{"lost flow control", anyMember, (*run).loseFlowMessages},
	{"slow disks everywhere", anyMember, (*run).slowAllDisks},
	{"starved members", anyMember, (*run).starveMembers},
	{"full disk", anyMember, func(r *run, n *node) effect {
		n.SetFaults(func(f *testcluster.Faults) { f.DiskFull = true })
		if r.rng.IntN(4) == 0 {
			time.Sleep(r.upTo(r.TTL))
			r.close(n)
		}
		return affects(n)
	}},
	{"storage failure", anyMember, (*run).failStorage},
	{"brief storage failures", healthyCluster, (*run).failStorageBriefly},
	{"misconfigured start", anyMember, (*run).startMisconfigured},
	{"wiped disk", memberData, (*run).wipeMember},
	{"disk wiped twice", memberData, (*run).loseDiskTwice},
	{"unmounted volumes", healthyCluster, (*run).unmountVolumes},
	{"long outage", healthyCluster, (*run).stayDown},
	{"failed zone", healthyCluster, (*run).failZone},
	{"changed zone", membership, (*run).changeZone},
	{"rollout without disks", healthyCluster, (*run).rollOutWithoutDisks},
	{"lost files", memberData, (*run).loseFiles},
	{"all stores unreadable", healthyCluster, (*run).hideFiles},
	{"corrupt file", memberData, (*run).corruptFile},
	{"restart on a low disk", anyMember, (*run).restartOnLowDisk},
	{"restored backup", healthyCluster, (*run).restoreBackup},
	{"running copies", healthyCluster, (*run).runCopies},
	{"forged messages", healthyCluster, (*run).forgeMessages},
	{"other cluster", healthyCluster, (*run).startAsOtherCluster},
	{"recovery", healthyCluster, (*run).recoverCluster},
}

// partitionFromMembers cuts a member off from the other members, but not from the clients. It
// still sends them heartbeats, so they must find out in another way that it cannot serve them.
func (r *run) partitionFromMembers(n *node) effect {
	for _, peer := range without(r.members, n) {
		r.network.BlackHole(n.address, peer.address)
		r.network.BlackHole(peer.address, n.address)
	}
	return affects(n)
}

// partitionForLong separates a minority of the members, and the spares, from the rest, for long
// enough to retire a store. There may be enough of them for a new cluster. Like a firewall, it may
// refuse connections.
func (r *run) partitionForLong(*node) effect {
	active := history.Shuffled(r.rng, r.activeMembers())
	majority := active[:min(len(active), r.size/2+1)]
	cut := history.Pick(r.rng, r.network.BlackHole, r.network.Partition)
	r.logf("  around %v", majority)
	for _, n := range filter(r.members, func(n *node) bool { return !slices.Contains(majority, n) }) {
		for _, peer := range majority {
			cut(n.address, peer.address)
			cut(peer.address, n.address)
		}
	}
	r.sleep(catalog.RetireAfter + r.upTo(catalog.RetireAfter/2))
	return affects(r.nodes()...)
}

// catchUpSlowly restarts n after it has missed more entries than Raft's stream may carry at once,
// and limits the links to it. Later faults of the round then meet a catch-up or a snapshot
// transfer.
func (r *run) catchUpSlowly(n *node) effect {
	const writers = 8
	const leasesPerElectionSecond = 80 // raftnode allows about 40 KB for each second
	if len(r.members) == 1 {
		return skipped
	}
	r.crash(n, afterKill)
	ctx, cancel := context.WithTimeout(r.ctx, r.TTL/4)
	defer cancel()
	key := r.pickFreeKeys(r.admin)[0]
	metadata := coordinator.WithMetadata(strings.Repeat("m", statemachine.MaxMetadataBytes))
	var wg sync.WaitGroup
	for i := range writers {
		wg.Go(func() {
			for range int(r.ElectionTimeout.Seconds() * leasesPerElectionSecond / writers) {
				if lease, err := r.admin.process.Coordinator.Acquire(ctx, fmt.Sprint(key, "/missed", i), metadata); err == nil {
					_ = lease.ReleaseAsync()
				}
			}
		})
	}
	wg.Wait()
	bytesPerSecond := history.Pick(r.rng, 16<<10, 128<<10)
	for _, peer := range without(r.members, n) {
		r.network.Limit(peer.address, n.address, bytesPerSecond)
	}
	r.healMachine(n)
	r.start(n)
	// If n becomes the leader, the others' responses are slow too.
	return affects(r.nodes()...)
}

// stallConnections makes the open connections of n carry nothing in one or both directions, as
// behind a broken proxy. Healing does not repair them. A member must catch up on new ones.
func (r *run) stallConnections(n *node) effect {
	const replacedWithin = 10 * time.Second
	inbound := r.rng.IntN(3) > 0
	outbound := !inbound || r.rng.IntN(2) == 0
	r.logf("  inbound: %t, outbound: %t", inbound, outbound)
	for _, peer := range without(r.allNodes, n) {
		if inbound {
			r.network.Stall(peer.address, n.address)
		}
		if outbound {
			r.network.Stall(n.address, peer.address)
		}
	}
	if n.client {
		return affects(n)
	}
	replaced := time.Now().Add(replacedWithin)
	return effect{affected: []*node{n}, checkReaction: func() {
		time.Sleep(time.Until(replaced))
		// An election may be running, if n was a leader.
		ctx, cancel := context.WithTimeout(r.ctx, 4*r.ElectionTimeout)
		defer cancel()
		require.NoError(r.t, n.process.Controls.CatchUp(ctx), "catch up on %v after its connections stalled", n)
		r.reached.add("stalled members checked", 1)
	}}
}

// separateRegions puts 280 ms of round trip between all nodes. The default settings must suffice.
func (r *run) separateRegions(*node) effect {
	const oneWay = 140 * time.Millisecond
	for _, from := range r.allNodes {
		for _, to := range without(r.allNodes, from) {
			r.network.Delay(from.address, to.address, oneWay-r.LinkDelay/2, oneWay+r.LinkDelay/2)
		}
	}
	return affects()
}

// restartWithoutDNS makes all lookups slow or fail, and then restarts n. The other processes must
// find each other at the addresses that they already know.
func (r *run) restartWithoutDNS(n *node) effect {
	delay := history.Pick(r.rng, 0, 5*time.Second, 10*time.Second)
	fails := delay == 0 || r.rng.IntN(2) == 0
	r.logf("  delay: %v, fails: %t", delay, fails)
	if r.avoids(noFirstLookup) {
		time.Sleep(r.ElectionTimeout)
	}
	r.network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
		if !wait.Sleep(ctx, delay) || fails {
			return nil, errors.New("no such host")
		}
		return r.lookUpHost(ctx, from, host)
	})
	r.crash(n, afterKill)
	r.healMachine(n)
	r.start(n)
	r.startWorkers(n.process)
	return affects(n)
}

// exchangeAddresses restarts n and another member with each other's addresses.
func (r *run) exchangeAddresses(n *node) effect {
	if len(r.members) == 1 {
		return skipped
	}
	other := history.Pick(r.rng, without(r.members, n)...)
	r.logf("  with %v", other)
	r.crash(n, afterKill)
	r.crash(other, afterKill)
	n.address, other.address = other.address, n.address
	r.start(n) // the other starts when the fault heals
	return affects(r.nodes()...)
}

// connectAttackers opens connections to n that send random bytes or the beginning of a handshake,
// and then stay silent until n closes them.
func (r *run) connectAttackers(n *node) effect {
	const attackers = 50
	beginnings := []string{"", "palisade/1", "palisade/1\x01\x00\x00\x0f\xff", "\x16\x03\x01\x3f\xff\x01", "GET / HTTP/1.1\r\n"}
	for range attackers {
		data := []byte(history.Pick(r.rng, beginnings...))
		for range r.rng.IntN(64) {
			data = append(data, byte(r.rng.Uint32()))
		}
		go func() {
			conn, err := r.network.Host("attacker").Dial(r.ctx, n.address)
			if err != nil {
				return
			}
			defer conn.Close()
			stop := context.AfterFunc(r.ctx, func() { _ = conn.Close() })
			defer stop()
			_, _ = conn.Write(data)
			_, _ = io.Copy(io.Discard, conn)
		}()
	}
	return affects()
}

// silenceGroup drops all Raft messages of one group. A call that spans several groups can then
// lose some of its requests and keep the others.
func (r *run) silenceGroup(*node) effect {
	group := uint64(1 + r.rng.IntN(r.Groups))
	r.logf("  group %d", group)
	r.network.Lose(func(m raftpb.Message) bool { return m.ShardID == group })
	return effect{affected: r.nodes(), responsive: true}
}

// loseMessageType drops one type of Raft message to or from n. A lossy link would rarely
// drop all of them and deliver the rest.
func (r *run) loseMessageType(n *node) effect {
	lost := history.Pick(r.rng,
		raftpb.Replicate, raftpb.ReplicateResp, raftpb.Heartbeat, raftpb.HeartbeatResp, raftpb.Propose, raftpb.ReadIndex,
		raftpb.RequestPreVoteResp, raftpb.RequestVoteResp, raftpb.TimeoutNow)
	r.logf("  %v", lost)
	r.network.Lose(func(m raftpb.Message) bool {
		return m.Type == lost && (testcluster.NodeOf(m.From) == n.id || testcluster.NodeOf(m.To) == n.id)
	})
	return effect{affected: r.nodes(), responsive: true}
}

// isolateDuringBurst isolates n only for as long as one group needs to compact its log. The
// workers are too slow for that. The process on n has no time to switch to another member, so
// it must learn from a snapshot what happened to its requests, such as a grant.
func (r *run) isolateDuringBurst(n *node) effect {
	if r.size == 1 || r.SnapshotEntries == 0 {
		return skipped
	}
	burstTimeout := time.Duration(r.SnapshotEntries) * r.ElectionTimeout
	ctx, cancel := context.WithTimeout(r.ctx, burstTimeout+r.progressTimeout())
	defer cancel()
	operator := r.admin.process.Coordinator
	key := r.pickFreeKeys(n)[0] + "/burst"
	_ = r.acquire(n.process, key).ReleaseAsync() // n now has a session, and accepts calls
	blocker := r.acquire(r.admin.process, key)
	granted := make(chan error, 1)
	go func() {
		lease, err := n.process.Coordinator.Acquire(ctx, key)
		if err == nil {
			_ = lease.ReleaseAsync()
		}
		granted <- err
	}()
	wait.For(ctx, blocker.Contended(), r.progressTimeout())

	r.network.Isolate(n.address)
	_ = blocker.ReleaseAsync()
	for range r.SnapshotEntries { // each iteration commits two entries
		if lease, err := operator.Acquire(ctx, key+"/other"); err == nil {
			_ = lease.Release(ctx)
		}
	}
	r.heal()
	require.NoError(r.t, <-granted, "the waiting call of %v", n)
	return affects(n)
}

// onLink returns a fault that applies to one direction between a node and a member.
func onLink(apply func(*run, link)) func(*run, *node) effect {
	return func(r *run, n *node) effect {
		peers := without(r.members, n)
		if len(peers) == 0 {
			peers = r.clients
		}
		peer := history.Pick(r.rng, peers...)
		l := history.Pick(r.rng, link{n.address, peer.address}, link{peer.address, n.address})
		r.logf("  from %s to %s", l.from, l.to)
		apply(r, l)
		return affects(n, peer)
	}
}

// change requests a membership change in the background, and repeats the request until the
// cluster has recorded it. Other faults may make the cluster refuse it meanwhile.
func (r *run) change(request func(context.Context, *coordinator.Coordinator) error) {
	operator := r.admin.process.Coordinator
	r.changes.Go(func() {
		for request(r.ctx, operator) != nil && wait.Sleep(r.ctx, r.ElectionTimeout) {
			r.reached.add("membership: request repeated", 1)
		}
		r.pendingChanges.Add(-1)
	})
	r.pendingChanges.Add(1)
}

// growth is the first fault of a sole member, in a plan that lets it grow.
var growth = faultKind{"power loss during growth", healthyCluster, (*run).growWithPowerLoss}

// growWithPowerLoss adds members to the sole member, which loses power several times while
// they are learners. A sole voter commits an entry before it has written it. If it passed that
// commit index on, a learner would apply an entry that the voter then loses. Package raftnode
// prevents this by lowering the index in outgoing messages. The slow disk widens the window.
func (r *run) growWithPowerLoss(*node) effect {
	const powerLosses = 4
	n := r.soleMember
	delay := r.ElectionTimeout / 4
	n.SetFaults(func(f *testcluster.Faults) {
		f.WriteDelay = delay
		f.BlockedStep = string(catalog.Promote)
	})
	r.resize(n)
	for range powerLosses {
		if r.waitForStep(func(s memberStep) bool { return s.action == string(catalog.Promote) }) != nil {
			r.reached.add("power losses of a sole voter with learners", 1)
		}
		busy := r.busy()
		r.writeWithoutWaiting(n)
		time.Sleep(r.upTo(delay))
		r.crash(n, afterPowerLoss)
		r.start(n)
		if busy {
			r.startWorkers(n.process)
		}
	}
	return affects(r.nodes()...)
}

// writeWithoutWaiting makes the process on n propose entries in a few groups.
func (r *run) writeWithoutWaiting(n *node) {
	c := n.process.Coordinator
	for _, key := range r.pickFreeKeys(n) {
		go func() {
			if lease, err := c.TryAcquire(r.ctx, key); err == nil {
				_ = lease.ReleaseAsync()
			}
		}()
	}
}

// memberStep is a step of a membership change that a node is about to take, or has taken.
type memberStep struct {
	node   *node
	action string // see hooks.Env.OnStep
	done   bool
}

// announceStep passes a step to waitForStep, if that is waiting. It may be called on any goroutine.
func (r *run) announceStep(step memberStep) {
	select {
	case r.steps <- step:
	default:
	}
}

// waitForStep returns the node of the next step that matches, or nil after one TTL.
func (r *run) waitForStep(matches func(memberStep) bool) *node {
	timeout := time.After(r.TTL)
	for {
		var poll <-chan time.Time
		if r.orchestrate() {
			poll = time.After(r.ElectionTimeout / orchestrationsPerElection)
		}
		select {
		case <-poll:
		case step := <-r.steps:
			if matches(step) {
				r.logf("step %q on %v (done: %t)", step.action, step.node, step.done)
				return step.node
			}
		case <-timeout:
			return nil
		}
	}
}

// injectAll applies the faults of a round, and returns the effect of the first.
func (r *run) injectAll(round plannedRound) (first effect) {
	const maxSkippedSteps = 5
	roundRand := r.rng
	defer func() { r.rng = roundRand }()
	changing := false
	for i, f := range round.faults {
		r.rng = newRand(round.seed, uint64(f.number))
		switch {
		case i == 0:
			first = r.inject(f, nil)
		case changing && r.rng.IntN(4) > 0:
			// A step lasts a few round trips, so a fault at a random time would rarely meet one.
			skip := r.rng.IntN(maxSkippedSteps + 1)
			stepping := r.waitForStep(func(memberStep) bool {
				skip--
				return skip < 0
			})
			time.Sleep(r.upTo(2 * (r.LinkDelay + r.WriteDelay)))
			r.inject(f, stepping)
		default:
			// Short gaps let a fault interrupt what the previous one has started.
			r.sleep(r.upTo(history.Pick(r.rng, 20*r.LinkDelay, 3*r.ElectionTimeout)))
			r.inject(f, nil)
		}
		r.healthy = false
		changing = changing || f.changesMembership() || len(r.damaged) > 0
	}
	return first
}

// inject applies a fault to a node, if its target allows one. It chooses the node at random, but
// favors stepping, which may be nil.
func (r *run) inject(f plannedFault, stepping *node) effect {
	k := f.faultKind
	r.forgetRepaired()
	candidates := slices.Clone(r.members)
	if k.target == anyNode {
		candidates = r.nodes()
	}
	candidates = slices.DeleteFunc(candidates, func(n *node) bool {
		return !n.running() && k.target != membership || r.avoidsFault(k, n)
	})
	if len(candidates) == 0 {
		r.logf("fault %d, %v: skipped", f.number, k)
		return skipped
	}
	n := history.Pick(r.rng, candidates...)
	favored := r.rng.IntN(3) > 0
	if favored && slices.Contains(candidates, stepping) {
		n = stepping
		r.reached.add("faults during a membership step", 1)
	}
	r.logf("fault %d, %v: %v", f.number, k, n)
	e := k.inject(r, n)
	if e.skipped {
		r.logf("  skipped")
		return e
	}
	r.reached.add(faultPrefix+k.name, 1)
	if k.changesMembership() && len(r.damaged) > 0 {
		r.reached.add("membership faults during a repair", 1)
	}
	if k.target == memberData {
		r.damaged = append(without(r.damaged, n), n)
	}
	return e
}

// forgetRepaired updates r.damaged. A member that is ready has been repaired. A rolling update
// relies on that too.
func (r *run) forgetRepaired() {
	r.damaged = slices.DeleteFunc(r.damaged, func(n *node) bool { return n.process != nil && testcluster.CheckCaughtUp(n.process.Coordinator) == nil })
}

// outage returns how long the faults of a round last. Half of the results are a little less
// than one TTL. A disconnected process gives up its requests 0.9 TTL after its last renewal,
// and the group expires them after one TTL. Such an outage can end between the two, so that
// the process reconnects to a group that still has requests which it has given up.
func (r *run) outage() time.Duration {
	short := r.upTo(r.TTL / 2)
	nearTTL := r.TTL*2/3 + r.upTo(r.TTL/3)
	long := r.upTo(3 * r.TTL)
	return history.Pick(r.rng, short, nearTTL, nearTTL, long)
}

// heal ends all faults and restarts the nodes that are down.
func (r *run) heal() {
	r.healedAt = time.Now()
	r.lose.Store(nil)
	r.network.HealAll()
	r.healDNS()
	r.undoRelease()
	for _, n := range r.allNodes {
		r.resetLinks(n)
		r.healMachine(n)
	}
	for _, n := range r.nodes() {
		if n.process == nil && n.crashesAfter == 0 {
			r.start(n)
		}
	}
}

func (r *run) healMachine(n *node) {
	n.SetFaults(func(f *testcluster.Faults) {
		*f = testcluster.NoFaults()
		f.WriteDelay = r.WriteDelay
		f.ClockRate = r.pickClockRate()
	})
}

func (r *run) resetLinks(n *node) {
	for _, peer := range r.allNodes {
		r.network.Delay(n.address, peer.address, r.LinkDelay/2, r.LinkDelay)
		r.network.Delay(peer.address, n.address, r.LinkDelay/2, r.LinkDelay)
	}
}
