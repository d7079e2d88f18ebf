package catalog

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
)

// This file decides when a process leaves its cluster without the consent of a quorum.
//
// A process retires its store by stopping its replicas, and then durably recording a Retirement. It
// never votes from that store again. To Raft, that is like the loss of a disk, so retiring alone
// cannot give a key two holders. Once every process is empty or retired, they bootstrap the next
// generation, which waits for the old leases before it grants any; see bootstrap.go. Those two
// steps together are a recovery.
//
// On ephemeral storage a process retires by itself, and otherwise on an operator's Order. The
// former assumes that the seeds list every running process, at most RetireAfter late.

const (
	// RetireAfter is how long the rounds of a process must agree before it leaves its cluster by
	// itself. The first and the last must be complete. One round is not enough:
	//
	//  1. A is cut off, and a rollout replaces B and C with D and E.
	//  2. A's name server still has the old answer. Two new, empty processes have the addresses of
	//     B and C.
	//  3. A's round is complete, and finds one store of three. A second cluster would start beside
	//     D and E.
	//
	// It is not Report.ReplaceAfter, which users lower.
	RetireAfter = time.Minute

	// maxRoundGap is the longest time between the ends of two rounds that count as consecutive. A
	// process that was paused for a minute has not seen what happened in that minute, so that time
	// never counts.
	maxRoundGap = RetireAfter / 2
)

// A Retirement is what a process remembers from the time that it retires until it has a catalog
// again.
type Retirement struct {
	Catalog *Catalog `cbor:"1,keyasint,omitzero"` // the last one that it had, or nil
	Order   *Order   `cbor:"2,keyasint,omitzero"` // nil if the process has retired by itself
}

// An Order is an operator's decision to recover. Processes that have retired for it repeat it in
// their answers, so the recovery finishes even if the command has reached only one of them.
type Order struct {
	// Clusters are the clusters that must retire. An order that is repeated or delayed thus cannot
	// end the next one.
	Clusters []ClusterID `cbor:"1,keyasint,omitzero"`
	// Stopped are the addresses at which, as the operator declares, no store of those clusters will
	// run again.
	Stopped []string `cbor:"2,keyasint,omitzero"`
}

// covers reports whether o, which may be nil, retires the cluster of c.
func (o *Order) covers(c *Catalog) bool { return o != nil && slices.Contains(o.Clusters, c.ID) }

// merge returns an order that says all that o and other do. Either may be nil.
func (o *Order) merge(other *Order) *Order {
	switch {
	case o == nil:
		return other
	case other == nil:
		return o
	}
	return &Order{
		Clusters: sortedSet(slices.Concat(o.Clusters, other.Clusters)),
		Stopped:  sortedSet(slices.Concat(o.Stopped, other.Stopped)),
	}
}

// Decide returns what the process self does when an operator sends it o. One without a catalog
// stores the order too, because the bootstrap must learn of the stopped addresses.
func (o *Order) Decide(self Answer) Decision {
	if self.Catalog != nil && !o.covers(self.Catalog) {
		return Decision{}
	}
	if self.Retired != nil && self.Retired.Order != nil {
		stored := self.Retired.Order
		o = o.merge(stored)
		if slices.Equal(o.Clusters, stored.Clusters) && slices.Equal(o.Stopped, stored.Stopped) {
			return Decision{}
		}
	}
	return Decision{Retire: CauseOrder, Order: o}
}

// order merges the orders in the answers. It returns nil if there is none.
func (r Round) order() (order *Order) {
	for _, a := range r.Answers {
		if a.Retired != nil {
			order = order.merge(a.Retired.Order)
		}
	}
	return order
}

// without returns r as if nothing listed the stopped addresses of o, which may be nil. It also
// drops the failed stores at those addresses, which cannot record that they retire. Any other
// process there still counts: a new one may have taken the address.
func (r Round) without(o *Order) Round {
	if o == nil {
		return r
	}
	stopped := func(address string) bool { return slices.Contains(o.Stopped, address) }
	unlist := func(l Lookup) Lookup {
		l.Addresses = slices.DeleteFunc(slices.Clone(l.Addresses), stopped)
		l.Unresolved = slices.DeleteFunc(slices.Clone(l.Unresolved), stopped)
		return l
	}
	rest := r
	rest.Lookup = unlist(r.Lookup)
	rest.Answers = nil
	for _, a := range r.Answers {
		named := r.any(func(other Answer) bool { return other.Node == a.Node && stopped(other.At) })
		if !named || !a.Report.Failed {
			a.Lookup = unlist(a.Lookup)
			rest.Answers = append(rest.Answers, a)
		}
	}
	return rest
}

// A RetireCause says why a process retires its store. The values appear in the log.
type RetireCause string

// The causes.
const (
	CauseLost  RetireCause = "lost"  // no cluster is whole
	CauseOrder RetireCause = "order" // an operator has ordered it
	CauseYield RetireCause = "yield" // another cluster of the same name continues instead
)

// A Decision is what a process does after a round. The zero value is to do nothing.
type Decision struct {
	Retire RetireCause // empty if the process keeps its store
	Order  *Order      // set with CauseOrder
	Join   *Catalog    // the cluster in which the process continues, or nil
}

// RetireProgress is the progress of a process towards retiring from a lost cluster. The process
// stores it, because a program that exits after a minute without a lock would otherwise never
// retire.
type RetireProgress struct {
	// Lasted is how much of RetireAfter has passed, rounded down to a multiple of
	// checkpointInterval.
	Lasted time.Duration
	// Processes holds the node at each address of the last complete round.
	Processes map[string]NodeID
}

// A Decider makes the decisions of one process. It must be reset to the zero value whenever the
// process omits a round because its cluster works.
type Decider struct {
	pending   RetireCause       // what the latest rounds have agreed on
	lasted    time.Duration     // from the end of the first of them until last, without pauses
	last      time.Time         // the end of the last of them
	processes map[string]NodeID // see RetireProgress.Processes
	mayYield  bool              // see MayYield
}

// ResumeDecider returns the Decider of a process that has stored p, and has then restarted.
func ResumeDecider(p RetireProgress) Decider {
	return Decider{pending: CauseLost, lasted: p.Lasted, processes: p.Processes}
}

// Progress returns the progress to store, which is the zero value until the first checkpoint.
func (d *Decider) Progress() RetireProgress {
	if d.pending != CauseLost || d.lasted < checkpointInterval {
		return RetireProgress{}
	}
	return RetireProgress{Lasted: min(d.lasted, RetireAfter).Truncate(checkpointInterval), Processes: d.processes}
}

// Pending reports whether the process may retire after its next rounds, and so must go on making
// them.
func (d *Decider) Pending() bool { return d.pending != "" || d.mayYield }

// MayYield reports whether the last round has found a cluster to which the process yields, once
// RetireAfter has passed and any silent addresses have answered. The process tells that cluster;
// see Times.Waited.
func (d *Decider) MayYield() bool { return d.mayYield }

// Decide returns what the process self does after the round r.
func (d *Decider) Decide(r Round, self Answer) Decision {
	decision, atOnce := r.decide(self)
	ifComplete, _ := r.without(&Order{Stopped: r.Silent()}).decide(self)
	d.mayYield = ifComplete.Retire == CauseYield
	consecutive := r.Ended.Sub(d.last) <= maxRoundGap
	// A minute of rounds has hundreds of lookups and handshakes. If each that fails started the
	// minute again, a lossy network or a starved CPU would prevent the recovery for good. So a
	// round that shows nothing either way counts as not made.
	mayRetire := len(r.whole()) == 0 || d.mayYield
	inconclusive := decision == Decision{} && len(r.Silent()) > 0 && mayRetire
	// Processes that restart together answer before their first lookups have ended. So after a
	// restart, the first round that shows something decides whether the stored progress counts.
	restarted := d.last.IsZero()
	switch {
	case d.pending == CauseLost && r.continuesLoss(d.processes):
		// The progress stays.
	case inconclusive && (consecutive || restarted):
		return Decision{}
	case decision.Retire != d.pending || !consecutive:
		d.pending = decision.Retire
		d.lasted = 0
		d.last = r.Ended
	}
	if consecutive {
		d.lasted += r.Ended.Sub(d.last)
	}
	d.last = r.Ended
	if decision.Retire == CauseLost {
		d.processes = r.nodesByAddress()
	}

	// A cluster that may still renew leases yields only when the other has committed that its wait
	// starts again. Otherwise the members of the other could restart, forget the announcement, and
	// resume a wait that is nearly over.
	awaitsReset := decision.Retire == CauseYield && decision.Join.Waited > 0 && self.Catalog.ReachesQuorum(self.Report)
	lastedAtLookup := d.lasted - r.Ended.Sub(r.Began)
	if atOnce || lastedAtLookup >= RetireAfter && !awaitsReset {
		return decision
	}
	return Decision{}
}

// nodesByAddress returns the node that has answered at each address.
func (r Round) nodesByAddress() map[string]NodeID {
	nodes := map[string]NodeID{}
	for _, a := range r.Answers {
		if a.At != "" {
			nodes[a.At] = a.Node
		}
	}
	return nodes
}

// continuesLoss reports whether r finds no whole cluster, and no address or process other than
// known, which are those of a complete round that found none either. Such a round keeps the
// progress towards RetireAfter, even if it is incomplete or follows a pause. Otherwise:
//
//  1. All pods are deleted. One finishes a job first, and the new pods learn of the cluster from
//     it.
//  2. It exits after they have waited for 50 seconds. A DNS cache lists it for 30 more.
//  3. That exceeds maxRoundGap, so they would start the minute again.
//
// RetireAfter gives the seeds time to list a process that the first round has missed, and r shows
// that they still list none. Retiring needs a complete round all the same.
func (r Round) continuesLoss(known map[string]NodeID) bool {
	isNew := func(a Answer) bool { return a.At != "" && known[a.At] != a.Node }
	isUnknown := func(address string) bool { return known[address] == 0 }
	return len(r.whole()) == 0 && !r.any(isNew) && !slices.ContainsFunc(r.Silent(), isUnknown)
}

// decide returns the decision that follows from r. Unless atOnce is set, it must hold for
// RetireAfter.
func (r Round) decide(self Answer) (_ Decision, atOnce bool) {
	own := self.Catalog
	order := r.order()
	whole := r.without(order).whole()
	heard, hasHeard := find(r.Answers, func(a Answer) bool { return a.Catalog != nil })
	switch {
	case own == nil && len(whole) > 0:
		// This may be the cluster that the process has retired from, if its members have returned.
		return Decision{Join: whole[0]}, true
	case own == nil && self.Retired == nil && hasHeard:
		// As a spare of the lost cluster, the process remembers it when the last member is gone.
		return Decision{Join: heard.Catalog}, true
	case !self.mustRetire():
		return Decision{}, true
	case order != nil && (own == nil || order.covers(own)):
		return Decision{Retire: CauseOrder, Order: order}, true
	case len(whole) > 0:
		return r.decideYield(self, whole)
	case r.isLost() && r.manualReason() == "":
		return Decision{Retire: CauseLost}, r.followsPeer(self)
	}
	return Decision{}, true
}

// isLost reports whether r is complete, has processes that could form a new cluster, and finds no
// whole one.
//
// Every cluster counts, and not only that of the highest generation. Suppose that all disks are
// lost, and that new processes start again from generation 0. One late store of the dead cluster
// must not end theirs.
func (r Round) isLost() bool {
	return len(r.Silent()) == 0 && r.checkSize() == nil && r.checkConfigs() == nil && len(r.whole()) == 0
}

// manualReason says why the processes in r must not retire by themselves, or returns "".
//
// With persistent storage, a complete round proves nothing: a process that waits for its volume has
// its data, but no address. So the members that have not answered count too.
//
// Nor does a round prove anything if a member of a larger cluster has been restarted with a Size of
// 1, and with only itself as its seed. It would recover alone, and the healthy members would later
// yield to it.
func (r Round) manualReason() string {
	if r.any(func(a Answer) bool { return !a.Report.Ephemeral }) {
		return reasonPersistent
	}
	for _, c := range r.clusters() {
		if reason := c.manualReason(); reason != "" {
			return reason
		}
		if c.Size > 1 && !r.any(func(a Answer) bool { return a.Config.Size > 1 }) {
			return reasonSizeOne
		}
	}
	return ""
}

// The results of manualReason.
const (
	reasonPersistent = "the storage is persistent"
	reasonRepairOff  = "automatic repair is off"
	reasonSizeOne    = "Size is 1, but the cluster had more members"
)

// manualReason is the part of Round.manualReason that follows from one catalog.
func (c *Catalog) manualReason() string {
	switch {
	case slices.ContainsFunc(c.Members, func(m Member) bool { return !m.Ephemeral }):
		return reasonPersistent
	case c.AutoRepair.Disabled:
		return reasonRepairOff
	}
	return ""
}

// recoveryAdvice ends a message about a loss that only a recovery can repair.
func (c *Catalog) recoveryAdvice() string {
	if c.manualReason() == "" {
		return "the cluster recovers once Size processes run and every address in their seeds answers"
	}
	return "see `palisadectl help recover`"
}

// followsPeer reports whether self has no replica, and another process has already retired from its
// cluster. It then need not wait itself. Otherwise each new process of a rollout would delay the
// recovery by RetireAfter.
func (r Round) followsPeer(self Answer) bool {
	own := self.Catalog
	if own == nil || own.hasAnyReplica(self.Node) {
		return false
	}
	return r.any(func(a Answer) bool {
		return a.Retired != nil && a.Retired.Catalog != nil && a.Retired.Catalog.ID == own.ID
	})
}

// decideYield is decide for a process that has a catalog and has found the given whole clusters. It
// has dialed them itself. A process that only dials in never makes a cluster yield, so that a
// restored copy in a test environment cannot stop production.
//
// A cluster yields at once to one that supersedes it, even if it is whole itself. Otherwise both
// would grant the same keys for good.
//
// It yields to any other only after RetireAfter, and only if it is lost or no longer listed:
//
//  1. A Service switches to three new processes. They find only each other, and bootstrap a
//     cluster.
//  2. The old members find that cluster at their seeds, and it does not supersede theirs.
//  3. The new members never dial the old ones, so they will not yield.
//
// If the new members do list an old one, the old cluster stays, so that the two do not both yield.
// On persistent storage it always stays, because a wrong selector must not cost the data. A spare
// has no data, and leaves a lost cluster on any storage.
func (r Round) decideYield(self Answer, whole []*Catalog) (_ Decision, atOnce bool) {
	own := self.Catalog
	other, found := find(whole, func(c *Catalog) bool { return c.ID != own.ID })
	if !found {
		return Decision{}, true
	}
	yield := Decision{Retire: CauseYield, Join: other}
	if other.Supersedes(own) {
		return yield, true
	}
	addresses := r.listed().Addresses
	unlisted := !r.any(func(a Answer) bool { return a.in(own) && slices.Contains(addresses, a.At) })
	lost := !slices.ContainsFunc(whole, func(c *Catalog) bool { return c.ID == own.ID })
	ours := Round{Answers: slices.DeleteFunc(slices.Clone(r.Answers), func(a Answer) bool { return !a.in(own) })}
	automatic := len(r.Silent()) == 0 && ours.manualReason() == ""
	clusterYields := automatic && (lost || unlisted)
	spareLeaves := lost && own.IsSpare(self.Node)
	if clusterYields || spareLeaves {
		return yield, false
	}
	return Decision{}, true
}

// Outage says what is lost, which addresses are silent, when locks return, and whether someone must
// act. r is the round that Decide has last received. The result is zero if a cluster is whole, or
// if nobody remembers one.
func (d *Decider) Outage(r Round) Diagnosis {
	clusters := r.clusters()
	if len(clusters) == 0 || len(r.whole()) > 0 {
		return Diagnosis{}
	}
	return d.diagnose(r, r.describeLoss(clusters[0]))
}

// describeLoss says why the cluster of c is not whole.
func (r Round) describeLoss(c *Catalog) string {
	groups := r.lostGroups(c)
	if r.order().covers(c) {
		return "an operator has ordered a recovery"
	}
	loss := "no quorum in " + FormatGroups(groups, len(c.Groups))
	if r.hasConflict(c, groupID(groups[0]-1)) {
		return loss + ", because logs conflict"
	}
	missing := r.Missing()
	if len(missing) == 0 {
		return loss
	}
	var names []string
	for _, m := range missing {
		names = append(names, labels(slices.Concat(missing, c.Members), m.ID))
	}
	return loss + ", because the data of " + strings.Join(names, ", ") + " is lost or unreachable"
}

// diagnose adds to the description of a loss what the return of the locks waits for.
func (d *Decider) diagnose(r Round, loss string) Diagnosis {
	order := r.order()
	r = r.without(order)
	o, blocked := r.obstacle(r.Silent())
	if blocked {
		loss += "; " + o.problem
	}
	remaining := r.wait()
	undecided := order == nil && r.any(Answer.mustRetire)
	if undecided {
		remaining += RetireAfter
	}
	if undecided && d.pending == CauseLost && !blocked {
		remaining -= min(d.lasted+r.Ended.Sub(d.last), RetireAfter)
	}
	remaining = remaining.Round(time.Second)

	diagnosis := Diagnosis{Problem: loss}
	switch reason := r.manualReason(); {
	case undecided && reason != "":
		diagnosis.Effect = reason + ", so locks return only when a majority runs with its data, or after `palisadectl recover`"
		diagnosis.NextStep = "someone must act, unless the members are restarting: start or reconnect them, or move their disks to other machines (see docs/runbooks/cluster.md); " +
			"if their data is lost for good, make sure that their machines are off, and see `palisadectl help recover`"
	case blocked:
		diagnosis.Effect = fmt.Sprintf("locks have stopped, and the recovery is blocked; once it can begin, it takes at most about %v", remaining)
		diagnosis.NextStep = "someone must act, unless this passes within a minute: " + o.remedy
		if o.remedy == SilentRemedy {
			diagnosis.NextStep += " or name it with `palisadectl recover --stopped`; a recovery also needs Size running processes"
		}
	default:
		diagnosis.Effect = fmt.Sprintf("the cluster recovers by itself, and locks return in about %v", remaining)
		diagnosis.NextStep = "wait, and keep the processes running"
	}
	return diagnosis
}

// A RecoveryPlan is what an operator confirms.
type RecoveryPlan struct {
	// Order is nil if Next is already running, and only its wait remains.
	Order *Order
	// Next has the settings, the generation and the wait of the new cluster.
	Next *Catalog
	// Resumed is set if some process has already retired for an order.
	Resumed bool
}

// PlanRecovery makes an operator's decision from the round r, which must have an answer. stopped
// becomes Order.Stopped. If replace is set, the order may also retire a whole cluster. Errors are
// of type *Error.
func (r Round) PlanRecovery(stopped []string, replace bool) (RecoveryPlan, error) {
	order := r.order().merge(&Order{Stopped: sortedSet(stopped)})
	r = r.without(order)
	whole := r.whole()
	if waiting := len(whole) == 1 && whole[0].Wait > 0; waiting {
		// A command that is repeated during the wait must not start over, unless it is to change
		// the settings.
		changesSettings := replace && r.Answers[0].Config.Diff(whole[0].config()) != ""
		if !changesSettings {
			return RecoveryPlan{Next: whole[0], Resumed: true}, nil
		}
	}
	silent := r.Silent()
	switch {
	case len(whole) > 1:
		return RecoveryPlan{}, ErrUnsafeChange.Errorf("the clusters %v and %v both have a quorum: stop the processes of one, or correct their seeds", whole[0].ID, whole[1].ID)
	case len(whole) == 1 && !replace:
		return RecoveryPlan{}, ErrUnsafeChange.Errorf("every group has a majority of its data, so a recovery would only end all leases: " +
			"see `palisadectl status`, or use --replace to recover anyway")
	case len(silent) > 0:
		problem := r.describeSilent(silent)
		if err := r.Errors[silent[0]]; err != nil {
			problem += fmt.Sprintf(" (%v)", err)
		}
		return RecoveryPlan{}, ErrUnsafeChange.Errorf("%s; a majority may be running there: "+
			"start or reconnect those processes, or make sure that they have stopped for good, start others in their place, and name their addresses with --stopped", problem)
	}
	if err := r.checkParticipants(); err != nil {
		return RecoveryPlan{}, ErrUnsafeChange.Errorf("%v", err)
	}
	for _, c := range r.clusters() {
		order = order.merge(&Order{Clusters: []ClusterID{c.ID}})
	}
	next := r.nextGeneration()
	next.Wait = r.wait()
	return RecoveryPlan{Order: order, Next: next, Resumed: r.order() != nil}, nil
}

// Progress reports whether the round r has found a cluster that replaces those of o, which may be
// nil. The error is nil once that cluster grants locks, and otherwise says what it waits for.
func (o *Order) Progress(r Round) (started bool, _ error) {
	next, started := find(r.whole(), func(c *Catalog) bool { return !o.covers(c) })
	if !started && r.any(func(a Answer) bool { return a.Catalog != nil && !o.covers(a.Catalog) }) {
		return false, errors.New("the new cluster has no quorum: start its members, or if their data is lost too, begin another recovery")
	}
	if !started {
		if err := r.without(o).checkBootstrap(); err != nil {
			return false, err
		}
		return false, errBootstrapping
	}
	waits := func(a Answer) bool { return a.in(next) && a.Catalog.Wait > 0 && !a.Report.Failed }
	if a, found := find(r.Answers, waits); found {
		return true, fmt.Errorf("cluster %v is running, and grants locks after a wait of %v", next.ID, a.Catalog.Wait)
	}
	return true, nil
}
