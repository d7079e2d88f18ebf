package gossip

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

// This file asks and answers in rounds, and carries out what package catalog decides from them; see
// catalog.Round. Rounds also find members that have all moved or been replaced.

const (
	// maxRoundInterval limits the time between the rounds of a small cluster, whatever its election
	// timeout.
	maxRoundInterval = time.Second
	// addressesPerInterval stretches that time in a large cluster, where n processes ask n²
	// questions.
	addressesPerInterval = 16
	// outageLogDelay is how long an outage lasts before it is logged, so that members which start
	// together log none. It also limits the questions of the first round, so that the log can name
	// the silent addresses by then.
	outageLogDelay = 3 * time.Second
	// firstLookupDelay is how long an answer waits for the process's first lookup, without which
	// the round is incomplete.
	firstLookupDelay = 250 * time.Millisecond
	// warningInterval is how often a lasting outage or a second cluster is logged.
	warningInterval = 30 * time.Second
)

var errAskingSeeds = errors.New("waiting for answers from the seeds")

// Seeds holds what a process has learned from its seeds. It outlasts a Gate: a process that has
// just retired must not forget its promise, or make the rounds of others incomplete for lack of a
// lookup. It is safe for concurrent use.
type Seeds struct {
	names    []string
	lookedUp chan struct{} // closed by the first call of setLookup

	mu      sync.Mutex
	lookup  catalog.Lookup // the latest
	promise catalog.Promise
	problem error // see Problem
	ready   bool  // see catalog.Answer.Ready
}

// NewSeeds returns the state for the given host:port addresses.
func NewSeeds(names []string) *Seeds {
	s := &Seeds{names: names, lookedUp: make(chan struct{}), lookup: catalog.Lookup{Unresolved: names}}
	if len(names) > 0 {
		s.problem = errAskingSeeds
	}
	return s
}

// Problem returns the latest catalog.RolloutCheck.SeedsErr. Once it has returned nil, it always
// does, because some name servers give only a part of the addresses in each answer.
func (s *Seeds) Problem() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.problem
}

func (s *Seeds) setProblem(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.problem = err
}

// SetReady records that the process is ready.
func (s *Seeds) SetReady() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = true
}

func (s *Seeds) setLookup(l catalog.Lookup) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lookup = l
	if !wait.IsClosed(s.lookedUp) {
		close(s.lookedUp)
	}
}

// leadTo reports whether address is a seed, or is in the latest lookup.
func (s *Seeds) leadTo(address string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Contains(s.names, address) || slices.Contains(s.lookup.Addresses, address)
}

// expirePromise calls catalog.Promise.Expire.
func (s *Seeds) expirePromise(asked time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.promise.Expire(asked)
}

// findings is what the rounds and the questions of other processes have shown. Gate.mu guards it.
type findings struct {
	problem    error             // why the last attempt to bootstrap has failed
	outage     catalog.Diagnosis // see catalog.Decider.Outage
	unanswered []protocol.Peer   // in the last round; before the first has ended, all seeds

	otherCluster *catalog.Warning // see SecondCluster
	otherLogged  time.Time        // when that was last logged
	yieldHeard   time.Time        // when another cluster last said that it may yield
}

// SeedsClient returns a client whose rounds start with this node.
func (g *Gate) SeedsClient() seeds.Client {
	client := seeds.Client{
		Seeds:    g.cfg.Seeds.names,
		Local:    func(q seeds.Question) catalog.Answer { return g.answer(transport.Identity{Node: uint64(g.node)}, q) },
		OnLookup: g.cfg.Seeds.setLookup,
		OnAnswer: g.observeAnswer,
	}
	if len(client.Seeds) > 0 {
		client.Endpoint = g.cfg.Endpoint
	}
	return client
}

// ServeSeeds answers a question of a node or an admin. It does so even after the Gate has stopped.
func (g *Gate) ServeSeeds(request *netstream.Request) {
	q, err := seeds.DecodeQuestion(request.Data)
	if err != nil {
		request.Reject(netstream.CodeHandshake, "malformed question")
		return
	}
	stream, err := request.Accept(nil)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), seeds.Timeout)
	defer cancel()
	stream.CloseOnDone(ctx)
	g.observeStream(stream)
	g.observeCluster(q.Cluster, q.From)
	if q.MayYield {
		g.observeMayYield(q.Cluster)
	}
	if g.failure.Load() != nil {
		g.SeedsClient().Lookup(ctx) // watchSeeds has ended, and its last lookup may list deleted processes
	}
	wait.For(ctx, g.cfg.Seeds.lookedUp, firstLookupDelay)
	if stream.Send(seeds.Encode(g.answer(request.Peer, q))) == nil {
		_, _ = stream.Receive(0, nil) // closing first could discard the answer
	}
}

// describe returns this node's answer, without the fields that come from Seeds.
func (g *Gate) describe() catalog.Answer {
	id := g.cfg.Identity
	s := id.State()
	a := catalog.Answer{Node: g.node, Incarnation: id.Incarnation, BootID: id.BootID, Config: g.cfg.Bootstrap, Counter: s.Counter}
	a.Report = g.Reports()[g.node]
	a.Report.Address = g.cfg.Address.String() // it may be newer than the report
	if g.ctx.Err() != nil {
		a.Report.Failed = true
		a.Report.Replicas = nil
		a.Report.Connected = nil
	}
	// A catalog that is not stored yet counts, because the disk may take longer than a promise
	// lasts.
	a.Catalog = cmp.Or(s.Catalog, g.cfg.Offered())
	if a.Catalog == nil {
		a.Retired = s.Retired
		a.Rejoin = s.Rejoin
	}
	return a
}

// answer acts on a question, and returns this node's answer.
func (g *Gate) answer(from transport.Identity, q seeds.Question) catalog.Answer {
	a := g.describe()
	if q.Order != nil {
		g.carryOut(q.Order.Decide(a), "by", from.String())
	}
	s := g.cfg.Seeds
	s.mu.Lock()
	defer s.mu.Unlock()
	a.Lookup = s.lookup
	a.Ready = s.ready
	if a.Catalog != nil {
		// The bootstrap is over. Forget the promise, or a later recovery would wait for the
		// proposer's address.
		s.promise = catalog.Promise{}
		return a
	}
	if q.PromiseFor > 0 && from.Node != 0 {
		a.Promised = s.promise.Grant(catalog.Promise{Proposer: catalog.NodeID(from.Node), Address: q.From, Until: time.Now().Add(q.PromiseFor)})
	}
	// The proposer may have succeeded, so any bootstrap that includes this node must ask it.
	if s.promise.Proposer != 0 {
		a.Lookup.Addresses = append(slices.Clone(a.Lookup.Addresses), s.promise.Address)
	}
	return a
}

// carryOut passes a decision to the host. attrs are added to its log record.
func (g *Gate) carryOut(d catalog.Decision, attrs ...any) {
	switch {
	case g.ctx.Err() != nil:
	case d.Retire != "":
		g.cfg.Logger.With(attrs...).Warn("retiring the store", "cluster_id", g.Reports()[g.node].Cluster.String(), "cause", string(d.Retire))
		g.cfg.OnRetire(d)
	case d.Join != nil:
		g.cfg.OnCatalog(d.Join)
	}
}

// watchSeeds makes rounds for as long as they are needed, until the Gate stops.
func (g *Gate) watchSeeds() {
	var (
		current  *series   // nil while no round is needed
		checked  time.Time // when the seeds were last checked for unknown processes
		electing bool      // a group could not commit at the previous check
	)
	if progress := g.cfg.Identity.State().Retiring; progress.Lasted > 0 {
		current = &series{decider: catalog.ResumeDecider(progress)}
	}
	for g.ctx.Err() == nil {
		g.expireSecondCluster()
		began := time.Now()
		interval := min(pollRetries*g.cfg.RetryInterval, maxRoundInterval)
		c := g.cfg.Identity.State().Catalog
		reports := g.Reports()
		// A normal election ends before the next check, and should not make all processes dial each
		// other.
		wasElecting := electing
		electing = c != nil && !c.CanCommitAll(reports)
		unavailable := !c.HasQuorum(reports) || electing && wasElecting
		mayRetire := current != nil && current.decider.Pending()
		needed := unavailable || mayRetire || g.hasForeignPeer() || g.cfg.Seeds.Problem() != nil
		if !needed {
			current = nil
			g.setFindings(catalog.Round{}, catalog.Diagnosis{}, nil)
		}
		if !needed && time.Since(checked) >= g.cfg.ExchangeInterval {
			checked = began
			lookup, _ := g.SeedsClient().Lookup(g.ctx) // a spare needs the result only for its answers
			needed = !c.IsSpare(g.node) && slices.ContainsFunc(lookup.Addresses, g.isUnknown)
		}
		if needed {
			current = cmp.Or(current, &series{})
			round := g.makeRound(current)
			intervals := 1 + len(round.Lookup.Addresses)/addressesPerInterval
			interval = min(time.Duration(intervals)*interval, g.cfg.ExchangeInterval)
		}
		wait.Sleep(g.ctx, interval-time.Since(began))
	}
}

// A series is the state of consecutive rounds.
type series struct {
	decider  catalog.Decider
	began    time.Time         // zero before the first round
	logged   catalog.Diagnosis // the outage that was last logged, without its progress
	loggedAt time.Time

	hadQuorum time.Time // the start of the series, or of the last round that began with a quorum
	downSince time.Time // the end of the first of the latest rounds that found the cluster down, or zero
}

// makeRound makes the next round of s, and acts on it.
//
// While the node's cluster may have leases, a scheduling delay does not extend the round's
// questions beyond seeds.MemberTimeout. Otherwise:
//
//  1. A Service switches to new processes, which bootstrap a cluster and begin its wait. It also
//     lists a dead address.
//  2. An old member finds that cluster. It is starved, so its round waits minutes for that address.
//  3. Only its next round says that it may yield. By then the wait has ended, and both clusters
//     grant the same keys.
//
// A starved member may reach the limit before it has read any answer, and so never find the new
// cluster. The new cluster still receives the member's questions. So if the limit shortens the
// member's timeout, the member sets MayYield in every question, and the new cluster goes on
// waiting. MayYield has no effect on a cluster whose wait has ended.
//
// A lease can outlast the loss of the quorum by MaxTTL, and is renewed if the quorum returns during
// the round. So the limit still applies for that long. After that, and in a process without a
// cluster, the questions are extended. Starved processes could not join or recover otherwise.
func (g *Gate) makeRound(s *series) catalog.Round {
	client := g.SeedsClient()
	if s.began.IsZero() {
		s.began = time.Now()
		s.hadQuorum = s.began
		client.Timeout = outageLogDelay
	}
	q := seeds.Question{From: g.cfg.Address.String()}
	c := g.cfg.Identity.State().Catalog
	if c.HasQuorum(g.Reports()) && q.From != "" {
		s.hadQuorum = time.Now()
		q.Cluster = c.ID
		mayMissAnswers := client.Endpoint != nil && client.Endpoint.Extend(seeds.Timeout) > seeds.MemberTimeout(c.MaxTTL)
		q.MayYield = s.decider.MayYield() || mayMissAnswers
	}
	if c != nil && time.Since(s.hadQuorum) < c.MaxTTL {
		client.MaxTimeout = seeds.MemberTimeout(c.MaxTTL)
	}
	round := client.Round(g.ctx, q)
	self := g.describe()
	decision := s.decider.Decide(round, self)
	g.carryOut(decision)
	if g.ctx.Err() != nil {
		return round
	}
	check := round.CheckRollout(g.previousAddress, protocol.ShowsUnavailable)
	g.recordRolloutCheck(s, check, round.Ended)
	g.storeProgress(s.decider.Progress())
	var problem error
	if self.Catalog == nil && decision.Join == nil {
		g.cfg.Seeds.expirePromise(round.Began)
		problem = g.bootstrap(round, self.Report)
	}

	if wasRetired := round.Answers[0].Retired != nil; wasRetired && g.describe().Catalog != nil {
		g.setFindings(round, catalog.Diagnosis{}, nil) // the round describes the time before the new cluster
		return round
	}
	outage := s.decider.Outage(round)
	// A member that restarts with the wrong CA finds no other store. It must not advise a recovery.
	isRejection := func(address string) bool { return errors.Is(round.Errors[address], netstream.ErrRejected) }
	if check.DownAfter == 0 && slices.ContainsFunc(round.Silent(), isRejection) {
		outage = catalog.Diagnosis{}
	}
	g.setFindings(round, outage, problem)
	// The countdown alone is no reason for another record. A new Decider has none.
	state := new(catalog.Decider).Outage(round)
	due := state != s.logged || time.Since(s.loggedAt) >= warningInterval
	if !outage.IsZero() && due && time.Since(s.began) >= outageLogDelay {
		s.logged = state
		s.loggedAt = time.Now()
		g.cfg.Logger.Warn("the cluster cannot grant locks", outage.LogAttrs()...)
	}
	return round
}

// recordRolloutCheck records the check of the latest round of s, which has ended at the given time.
func (g *Gate) recordRolloutCheck(s *series, check catalog.RolloutCheck, ended time.Time) {
	if g.cfg.Seeds.Problem() != nil {
		g.cfg.Seeds.setProblem(check.SeedsErr)
		g.cfg.OnChange()
	}
	switch {
	case check.DownAfter == 0:
		s.downSince = time.Time{}
	case s.downSince.IsZero():
		s.downSince = ended
	case ended.Sub(s.downSince) >= check.DownAfter:
		g.foundDown.Store(true)
	}
}

// FoundDown reports whether the rounds have ever shown that the process is ready without a quorum.
func (g *Gate) FoundDown() bool { return g.foundDown.Load() }

// storeProgress stores progress if it has changed. If that fails, the next round tries again.
func (g *Gate) storeProgress(progress catalog.RetireProgress) {
	stored := g.cfg.Identity.State().Retiring
	if progress.Lasted == stored.Lasted && maps.Equal(progress.Processes, stored.Processes) {
		return
	}
	_ = g.cfg.Identity.Update(func(s *datadir.State) bool {
		s.Retiring = progress
		return true
	})
}

// bootstrap starts a cluster if round allows it and every process then promises. It passes the
// catalog to Config.OnCatalog, or else returns what it waits for.
func (g *Gate) bootstrap(round catalog.Round, self catalog.Report) error {
	if _, err := round.Propose(g.node); err != nil {
		return err
	}
	// The promises must last for another round like the first, which can be slow if it has many
	// addresses.
	limit := min(catalog.PromiseElections*self.ElectionTimeout+2*round.Ended.Sub(round.Began), seeds.MaxPromise)
	q := seeds.Question{From: self.Address, PromiseFor: limit}
	client := g.SeedsClient()
	if !client.Local(q).Promised {
		return errors.New("waiting for another process to bootstrap the cluster")
	}
	round = client.Repeat(g.ctx, round, q)
	c, err := round.Propose(g.node)
	if err := cmp.Or(err, round.CheckPromises()); err != nil {
		return err
	}
	if time.Since(round.Began) >= limit || g.cfg.Offered() != nil || g.ctx.Err() != nil {
		return errAskingSeeds
	}
	g.cfg.Logger.Info("bootstrapping a cluster", "cluster_id", c.ID.String(), "generation", c.Generation, "processes", len(round.Processes()))
	g.cfg.OnCatalog(c)
	return nil
}

// setFindings stores the results of a round.
func (g *Gate) setFindings(round catalog.Round, outage catalog.Diagnosis, problem error) {
	silent := round.Silent()
	var unanswered []protocol.Peer
	for _, address := range slices.Sorted(maps.Keys(round.Errors)) {
		err := round.Errors[address]
		if rejected, ok := errors.AsType[*netstream.RejectedError](err); ok {
			err = g.cfg.Explain(rejected)
		}
		if slices.Contains(silent, address) {
			unanswered = append(unanswered, protocol.Peer{Address: address, Listed: true, Err: err})
		}
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if fmt.Sprint(problem) != fmt.Sprint(g.found.problem) {
		g.cfg.OnChange()
	}
	g.found.problem = problem
	g.found.outage = outage
	g.found.unanswered = unanswered
}

// BootstrapProblem says why a node has no catalog yet.
func (g *Gate) BootstrapProblem() error {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return cmp.Or(g.found.problem, errAskingSeeds)
}

// Outage returns the result of catalog.Decider.Outage for the last round, unless that is known to
// be outdated.
func (g *Gate) Outage() catalog.Diagnosis {
	g.mu.RLock()
	defer g.mu.RUnlock()
	if g.found.outage.IsZero() || g.ctx.Err() != nil || g.cfg.Identity.State().Catalog.CanCommitAll(g.reportsLocked()) {
		return catalog.Diagnosis{}
	}
	return g.found.outage
}

// SecondCluster returns the value for catalog.Report.SecondCluster.
func (g *Gate) SecondCluster() *catalog.Warning {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return g.found.otherCluster
}

// expireSecondCluster ends the warning of observeCluster if no contact has renewed it.
func (g *Gate) expireSecondCluster() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.found.otherCluster != nil && time.Since(g.found.otherLogged) >= 2*warningInterval {
		g.found.otherCluster = nil
		g.cfg.OnChange()
	}
}

// observeCluster warns if the process at address has a quorum in another cluster than this node's.
// id is 0 if it has none.
func (g *Gate) observeCluster(id catalog.ClusterID, address string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if id == 0 || g.self.Cluster == 0 || id == g.self.Cluster || time.Since(g.found.otherLogged) < warningInterval {
		return
	}
	g.found.otherLogged = time.Now()
	g.found.otherCluster = &catalog.Warning{
		Kind:     catalog.WarnSecondCluster,
		Problem:  fmt.Sprintf("another cluster of this name, %v, runs at %s", id, address),
		Effect:   "a key can have two holders",
		NextStep: "make the seeds of both clusters list all processes, or stop one cluster",
	}
	g.cfg.Logger.Warn("found another cluster of this name", g.found.otherCluster.LogAttrs()...)
	g.cfg.OnChange()
}

// observeMayYield notes that the cluster id may yield, unless it is this node's.
func (g *Gate) observeMayYield(id catalog.ClusterID) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if id != g.self.Cluster {
		g.found.yieldHeard = time.Now()
	}
}

// SinceYieldHeard returns the time since a process of another cluster last said that it may yield.
// If none has, the result is the longest duration.
func (g *Gate) SinceYieldHeard() time.Duration {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return time.Since(g.found.yieldHeard)
}

// hasForeignPeer reports whether a member's node responds from another cluster.
func (g *Gate) hasForeignPeer() bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, p := range g.peers {
		if p.state == peerForeign {
			return true
		}
	}
	return false
}

// isUnknown reports whether address is not known to be that of a member or a spare of this cluster.
func (g *Gate) isUnknown(address string) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, p := range g.peers {
		if p.address == address && p.report.Cluster == g.self.Cluster {
			return false
		}
	}
	for _, a := range g.applicants {
		if a.report.Address == address && a.report.Cluster == g.self.Cluster {
			return false
		}
	}
	return address != g.self.Address
}

// observeAnswer checks an answer, and acts on it without waiting for the round, which can take
// seconds longer.
func (g *Gate) observeAnswer(stream *netstream.Stream, a catalog.Answer) error {
	g.observeStream(stream)
	m := message{Start: datadir.Start{Incarnation: a.Incarnation, BootID: a.BootID}, Report: a.Report, Catalog: a.Catalog}
	if err := m.check(); err != nil {
		return err
	}
	if a.Node == g.node && m.Start != g.cfg.Identity.Start {
		return errors.New("it runs from a copy of this node's data directory: give each process an empty one")
	}
	if a.Node == g.node {
		if g.cfg.Seeds.leadTo(a.At) && g.cfg.Address.offer(a.At, reachedAddress) {
			g.cfg.OnChange()
		}
		return nil
	}
	if a.Report.Failed {
		return nil // it may run from a copy of a member's store, and have stopped because the members refused it
	}
	g.mu.Lock()
	if p := g.peers[a.Node]; p != nil && !p.responds() {
		p.moveTo(a.Report.Address)
		p.answeredAt = a.At
	}
	g.mu.Unlock()

	g.offerCatalog(a.Node, m)
	if a.Catalog.ReachesQuorum(a.Report) {
		g.observeCluster(a.Catalog.ID, a.At)
		if s := g.cfg.Identity.State(); s.Catalog == nil && s.Retired == nil {
			g.cfg.OnCatalog(a.Catalog)
		}
	}
	return nil
}
