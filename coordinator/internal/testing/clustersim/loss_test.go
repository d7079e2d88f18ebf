package clustersim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/token"
)

// This file has the faults that lose acknowledged state, and the wall clocks that keep tokens
// rising afterwards. The faults run between rounds, because canaries and scenarios rely on their
// leases.

const (
	year        = 365 * 24 * time.Hour
	maxWallSkew = time.Second
	// exchangeTime is the time within which healthy members learn each other's clocks.
	exchangeTime = 15 * time.Second
	// conflictMessage is part of the record that a replica logs when it finds a conflict.
	conflictMessage = "log conflicts with committed entries"
)

// tokenIn returns the token that the true time reaches after d.
func tokenIn(d time.Duration) token.Token {
	return token.At(time.Now().Add(testcluster.TokenClockOffset + d))
}

// jumpWallClock must have no effect but on the size of tokens.
func (r *run) jumpWallClock(n *node) effect {
	if r.Ephemeral && r.avoids(lossWithCounterAhead) {
		if !r.singleFault || r.size == 1 {
			return skipped
		}
		// Another clock may have jumped in the last round. Until the members have learned that it
		// is right again, they would see two wrong clocks.
		time.Sleep(exchangeTime)
	}
	jump := history.Pick(r.rng, -50*year, -year, -time.Hour, time.Minute, year, 200*year)
	r.logf("  by %v", jump)
	n.SetFaults(func(f *testcluster.Faults) { f.WallJump = jump })
	return affects()
}

// raiseTokens must have no effect but on the size of tokens.
func (r *run) raiseTokens(n *node) effect {
	ahead := r.upTo(time.Minute)
	above := tokenIn(ahead)
	r.eventually("raise the tokens", func(ctx context.Context) error {
		return admin.RaiseTokens(ctx, r.admin.process.Coordinator, above, admin.RaiseOptions{})
	})
	lease := r.acquire(n.process, r.pickFreeKeys(n)[0])
	require.Greater(r.t, lease.Token(), above, "the token after a raise")
	_ = lease.ReleaseAsync()
	if r.Ephemeral && r.avoids(lossWithCounterAhead) {
		time.Sleep(ahead)
	}
	return affects()
}

// avoidsLoss reports whether a healthy cluster must not lose a group's counter now.
func (r *run) avoidsLoss() bool { return r.avoids(lossWithCounterAhead) && !r.clockIsAhead() }

func (r *run) countConflicts() int { return strings.Count(r.log.String(), conflictMessage) }

// loseData makes a settled cluster lose acknowledged state, and leaves it settled again.
func (r *run) loseData() {
	if r.avoidsLoss() {
		return
	}
	r.singleFault = false
	if r.size == 3 && r.rng.IntN(4) > 0 {
		r.splitHistory()
	} else {
		r.rebuildCluster()
	}
	for _, n := range r.members {
		n.backup = nil
	}
	r.checkProgress()
	r.conflicts = r.countConflicts()
	r.network.Monitor.SetSplit(false)
	r.split.Store(false)
	r.work(r.nodes()...)
	r.checkSettled()
}

// clockIsAhead reports whether the true time has passed the counters of all groups. It first lets
// the members exchange their clocks, which may have jumped in the last round. It also checks
// that no token is behind the clock.
func (r *run) clockIsAhead() bool {
	time.Sleep(exchangeTime)
	for _, tag := range history.KeyPerGroup("free", r.members[0].process.Controls.Groups()) {
		lowest := tokenIn(-maxWallSkew)
		lease := r.acquire(r.admin.process, tag+"counter"+r.admin.process.Name)
		require.Greater(r.t, lease.Token(), lowest, "the token is behind the clock")
		require.NoError(r.t, lease.Release(r.ctx))
		if lease.Token() > tokenIn(2*maxWallSkew) {
			return false
		}
	}
	return true
}

// work runs workers on the nodes for a while, and leaves them running.
func (r *run) work(nodes ...*node) {
	for _, n := range nodes {
		r.startWorkers(n.process)
	}
	time.Sleep(r.upTo(r.TTL))
}

// recordLoss is called once no process can be granted a key in the state that is lost. It waits
// until the slowest healthy clock has passed the tokens from the fastest one.
func (r *run) recordLoss() {
	r.losses = append(r.losses, history.Now())
	if r.avoids(lossWithCounterAhead) {
		time.Sleep(3 * maxWallSkew)
	}
}

// rebuildCluster wipes all members and spares under load. They bootstrap again, and the clients
// must follow.
func (r *run) rebuildCluster() {
	r.logf("rebuild the cluster")
	r.work(r.nodes()...)
	for _, n := range r.members {
		r.crash(n, afterPowerLoss)
		r.replaceDisk(n)
	}
	if !r.Ephemeral { // the new cluster does not wait for the old leases
		time.Sleep(2 * r.maxTTL()) // a client can hand a key to its next waiter until their leases end
		r.recordLoss()
	}
	r.heal()
	r.reached.add("data loss: rebuilt cluster", 1)
}

// splitHistory lets a restored copy and a stale member continue without the entries that the third
// member has committed. That member then returns. If the status names a conflict, the command
// that it gives must repair the cluster. If the members cannot find the conflict (see
// missedConflict), an empty disk must repair that member. The leases of the lost history must end.
func (r *run) splitHistory() {
	r.reconfigure()
	r.processes = r.size // a spare would replace the stale member
	r.checkProgress()
	shuffled := history.Shuffled(r.rng, r.members)
	third, copied, stale := shuffled[0], shuffled[1], shuffled[2]
	r.logf("split the history: copy %v, stop %v, pause %v", copied, stale, third)
	synctest.Wait() // see copyDisk
	image := r.copyDisk(copied, afterKill)
	copiedGroups := copied.process.Coordinator.Status().Groups
	r.crash(stale, afterKill)

	var lost []*coordinator.Lease
	for _, n := range []*node{third, r.clients[0]} {
		lost = append(lost, r.acquire(n.process, r.pickFreeKeys(n)[0]+"/lost"))
	}
	if r.rng.IntN(2) == 0 { // either log may be the longer one
		r.work(third, copied)
		third.process.stopWorkers()
	}
	lostGroups := third.process.Coordinator.Status().Groups
	r.network.Isolate(third.address)
	third.SetFaults(func(f *testcluster.Faults) { f.Paused = true })
	r.crash(copied, afterKill)
	r.recordLoss()

	r.network.Monitor.SetSplit(true)
	r.split.Store(true)
	r.mount(copied, image)
	if r.SnapshotEntries == 0 && r.rng.IntN(2) == 0 {
		// The third member returns when only some groups may have continued without it.
		r.start(copied)
		r.start(stale)
		time.Sleep(r.upTo(2 * r.ElectionTimeout))
		for _, lease := range lost {
			_ = lease.ReleaseAsync() // its group may not be among them
		}
	} else {
		r.continueWithout(lost, lostGroups, copied, stale)
	}

	r.logf("resume %v", third)
	r.heal()
	r.recoverFromConflict()
	if missed := r.missedConflict(third, copiedGroups, lostGroups); len(missed) > 0 {
		third = r.replaceDiverged(third, missed)
	}
	r.checkRepaired(third, lost)
	for _, lease := range lost {
		_ = lease.ReleaseAsync()
	}
	if r.avoids(clientOutlivesSplit) {
		for _, n := range append(slices.Clone(r.clients), r.admin) {
			r.crash(n, afterKill)
			r.start(n)
		}
	}
	r.reached.add("data loss: split history", 1)
}

// missedConflict returns the groups in which third has met the limit that
// docs/reference/clusters.md states under "Conflicting logs". copiedGroups and lostGroups are
// the groups at the start and at the end of the lost history.
//
//  1. The stale member leads a group. When it stops, the other two elect a leader for term 22, and
//     commit entries 7 to 9.
//  2. The copy does not remember that election. It wins term 22, and commits other entries 7 to 9.
//     They keep that term when the group continues in a later one.
//  3. A snapshot replaces the new leader's entries up to exactly 9. The leader no longer has the
//     random proposal keys that tell entries of one index and term apart (see raftnode.entryID).
//  4. The third member returns. Its entry 9 has the term that the leader names, so it appends the
//     new history to the lost one. No member reports a conflict, and its state stays different.
func (r *run) missedConflict(third *node, copiedGroups, lostGroups []coordinator.GroupStatus) []int {
	if r.SnapshotEntries == 0 || r.countConflicts() != r.conflicts {
		return nil
	}
	var missed []int
	withoutKey := r.network.Monitor.SentWithoutKey()
	for i, group := range lostGroups {
		if group.Term <= copiedGroups[i].Term {
			continue // without the election of step 1, the histories share no term after the copy
		}
		// The conflict is missed at the last entry of third's log. The status gives only the
		// applied index, and third may have stored further entries before it was paused.
		matchesLostLog := func(e testcluster.PreviousEntry) bool {
			return e.To == third.id && e.Group == group.Group && e.Term == group.Term && e.Index >= group.AppliedIndex
		}
		if slices.ContainsFunc(withoutKey, matchesLostLog) {
			missed = append(missed, group.Group)
		}
	}
	return missed
}

// replaceDiverged gives third an empty disk, as docs/reference/clusters.md advises after a missed
// conflict, and returns the new node. That discards third's replicas of all groups, and would hide
// a difference in a group that is not among missed. So it first checks those groups.
func (r *run) replaceDiverged(third *node, missed []int) *node {
	r.logf("  %v could compare only terms in groups %v", third, missed)
	require.NoError(r.t, third.process.Coordinator.Status().Err, "the process on %v", third)
	for group := 1; group <= r.Groups; group++ {
		if !slices.Contains(missed, group) {
			r.checkReplicas(group)
		}
	}
	r.crash(third, afterKill)
	empty := r.replaceDisk(third)
	r.heal()
	return empty
}

// checkRepaired checks that third serves the new history, and that the lost leases end.
func (r *run) checkRepaired(third *node, lost []*coordinator.Lease) {
	r.eventually(fmt.Sprint("repair ", third), func(ctx context.Context) error {
		status := third.process.Coordinator.Status()
		require.NoError(r.t, status.Err, "the process on %v", third)
		if slices.ContainsFunc(lost, (*coordinator.Lease).Held) {
			return errors.New("a lease from the lost history is held")
		}
		ctx, cancel := context.WithTimeout(ctx, 4*r.ElectionTimeout)
		defer cancel()
		if err := third.process.Controls.CatchUp(ctx); err != nil {
			return err
		}
		if hosted := hostedGroups(third.process.Coordinator.Status()); len(hosted) < r.Groups {
			return fmt.Errorf("it hosts only groups %v", hosted)
		}
		return third.process.Coordinator.Status().Member.Err
	})
}

// continueWithout starts two members, and makes every group continue on them. lost and
// lostGroups are from the history that they lack.
func (r *run) continueWithout(lost []*coordinator.Lease, lostGroups []coordinator.GroupStatus, copied, stale *node) {
	r.startQuorum(copied, stale)
	for r.SnapshotEntries != 0 && !hasLaterTerms(stale, lostGroups) && r.avoids(splitWithLaterTerm) {
		r.crash(copied, afterKill)
		r.crash(stale, afterKill)
		r.startQuorum(copied, stale)
	}
	for _, old := range lost {
		lease := r.acquire(stale.process, old.Key())
		require.Greater(r.t, lease.Token(), old.Token(), "the token of %q after the loss", old.Key())
		_ = lease.ReleaseAsync()
	}
	if r.rng.IntN(2) == 0 {
		r.work(copied, stale)
		copied.process.stopWorkers()
		stale.process.stopWorkers()
	}
}

// recoverFromConflict recovers the cluster, or waits until it does so itself, if the members find a
// conflict.
func (r *run) recoverFromConflict() {
	const meetingTime = 30 * time.Second // for new streams, elections and reports
	time.Sleep(meetingTime + 10*r.ElectionTimeout)
	if r.countConflicts() == r.conflicts {
		return
	}
	operator := history.Pick(r.rng, r.members...).process.Coordinator
	problem := admin.DescribeLocal(operator).Members[0].Problem
	if problem == "" {
		return // a replica that found the conflict was in the copy, which has been replaced
	}
	r.logf("  %s", problem)
	if r.Ephemeral {
		// If only the member that has found the conflict retires, the others continue without a new
		// cluster.
		time.Sleep(r.healingTimeout())
		for _, n := range r.members {
			require.NoError(r.t, testcluster.CheckCaughtUp(n.process.Coordinator), "%v after the conflict", n)
			require.Empty(r.t, r.storedState(n).Conflicts, "%v", n)
		}
	} else {
		require.Regexp(r.t, "conflict in group .*palisadectl help recover", problem)
		plan, err := admin.PlanRecovery(r.ctx, operator, admin.RecoveryOptions{})
		require.NoError(r.t, err, problem)
		r.eventually("recover from the conflict", func(ctx context.Context) error { return plan.Execute(ctx, nil) })
	}
	r.reached.add("conflicts recovered", 1)
}

// startQuorum starts members, and waits until every group has committed an entry on each.
func (r *run) startQuorum(members ...*node) {
	for _, n := range members {
		r.start(n)
	}
	for _, n := range members {
		r.eventually(fmt.Sprint("catch up on ", n), n.process.Controls.CatchUp)
	}
}

// hasLaterTerms reports whether n knows a later term than the given one in every group.
func hasLaterTerms(n *node, groups []coordinator.GroupStatus) bool {
	isLater := func(a, b coordinator.GroupStatus) bool { return a.Term > b.Term }
	return slices.EqualFunc(n.process.Coordinator.Status().Groups, groups, isLater)
}

// endLeasesAt changes a history so that the leases that were granted before a loss of state may end
// at that instant, together with their delays. history.Check still requires all tokens to rise.
func endLeasesAt(records []history.Record, loss history.Instant) {
	type grant struct {
		key   string
		token token.Token
	}
	requests := map[grant]*history.Record{}
	for i := range records {
		request := &records[i]
		granted := (request.Kind == history.Acquire || request.Kind == history.Try) && request.Outcome == history.OK
		if granted && request.Return <= loss {
			for k, key := range request.Keys {
				requests[grant{key, request.Tokens[k]}] = request
			}
		}
	}
	ends := map[*history.Record][]*history.Record{} // by request
	for i := range records {
		if end := &records[i]; end.Kind == history.End {
			request := requests[grant{end.Keys[0], end.Tokens[0]}]
			ends[request] = append(ends[request], end)
		}
	}
	delete(ends, nil)
	for request, ends := range ends {
		outlastsLoss := func(end *history.Record) bool { return end.Call+history.Instant(request.LockDelay) > loss }
		if request.Return+history.Instant(request.MinHold) <= loss && !slices.ContainsFunc(ends, outlastsLoss) {
			continue
		}
		request.MinHold = 0
		request.LockDelay = 0
		for _, end := range ends {
			end.Call = min(end.Call, loss)
			end.Return = history.Never
		}
	}
}
