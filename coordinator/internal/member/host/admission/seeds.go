package admission

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/hostport"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/transport"
)

// This file asks the processes at Config.Seeds what they know. That finds the cluster or bootstraps it (see
// catalog/seeds.go), finds members that have all moved or been replaced, and finds a second cluster with the
// same name. A stream of the seeds service has a question in its handshake, and carries one message.

const (
	// seedBatch is the number of addresses that a node asks at once.
	seedBatch = 8
	// maxSeedAddresses limits the addresses in a bootstrap.
	maxSeedAddresses = 1024
	// seedTimeout limits one question, including the dial.
	seedTimeout = 10 * time.Second
	// maxPromise limits question.PromiseFor.
	maxPromise = catalog.PromiseElections * protocol.MaxElectionTimeout
)

var errAskingSeeds = errors.New("waiting for answers from the seeds")

// question is the handshake data of a stream of the seeds service.
type question struct {
	// PromiseTo is the address of the sender if that asks for a catalog.Promise, and otherwise empty.
	PromiseTo string `cbor:"1,keyasint,omitzero"`
	// PromiseFor is the time within which the sender will decide.
	PromiseFor time.Duration `cbor:"2,keyasint,omitzero"`
}

// answer is the result of a question.
type answer struct {
	message
	node catalog.NodeID
	err  error
}

// seedState is what a node has learned from its seeds. Gate.mu guards it.
type seedState struct {
	addresses  []string // of the last successful lookup of all seeds; nil before that
	promise    catalog.Promise
	problem    error           // why the last attempt to bootstrap has failed
	unanswered []protocol.Peer // in that attempt; before the first has ended, all seeds
}

// known returns the addresses that must take part in any bootstrap that includes this node. That of the
// promised proposer comes first.
func (s seedState) known() []string {
	if s.promise.Proposer == 0 {
		return s.addresses
	}
	return slices.Concat([]string{s.promise.Address}, s.addresses)
}

// ServeSeeds answers a question.
func (g *Gate) ServeSeeds(request *transport.Request) {
	var q question
	err := wire.DecodeUTF8(request.Data, &q)
	if err == nil && q.PromiseTo != "" {
		_, err = hostport.ParsePeer(q.PromiseTo)
	}
	if err != nil || q.PromiseFor > maxPromise {
		request.Reject(transport.CodeHandshake, "malformed question")
		return
	}
	if g.ctx.Err() != nil {
		request.Reject(protocol.CodeFailed, "the node has stopped")
		return
	}
	stream, err := request.Accept(nil)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(g.ctx, seedTimeout)
	defer cancel()
	stream.CloseOnDone(ctx)
	g.observeStream(stream)
	if g.send(stream, g.answerTo(catalog.NodeID(request.Peer.Node), q)) == nil {
		_, _ = stream.Receive(0, nil) // closing first could discard the answer
	}
}

// answerTo returns the answer to a node's question, without this node's report.
func (g *Gate) answerTo(node catalog.NodeID, q question) message {
	g.mu.Lock()
	defer g.mu.Unlock()
	// A catalog that is not stored yet counts, because the disk may take longer than a promise lasts.
	if c := cmp.Or(g.cfg.Identity.State().Catalog, g.cfg.Offered()); c != nil {
		return message{Catalog: c}
	}
	m := message{Known: g.seeds.known()}
	// Until its own lookup has succeeded, this node cannot name the addresses that the proposer may lack.
	if q.PromiseTo != "" && g.seeds.addresses != nil {
		m.Promised = g.seeds.promise.Grant(catalog.Promise{Proposer: node, Address: q.PromiseTo, Until: time.Now().Add(q.PromiseFor)})
	}
	return m
}

// BootstrapProblem says why a node with seeds has no catalog yet.
func (g *Gate) BootstrapProblem() error {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return cmp.Or(g.seeds.problem, errAskingSeeds)
}

// watchSeeds asks the seeds until the Gate stops. With a quorum, only a member does, and rarely.
func (g *Gate) watchSeeds() {
	var asked time.Time
	for g.ctx.Err() == nil {
		s := g.cfg.Identity.State()
		switch {
		case s.Catalog == nil && s.Recovery == nil:
			err := g.bootstrap()
			g.mu.Lock()
			if fmt.Sprint(err) != fmt.Sprint(g.seeds.problem) {
				g.cfg.OnChange()
			}
			g.seeds.problem = err
			g.mu.Unlock()
		case !s.Catalog.HasQuorum(g.Reports()), s.Admitted() && time.Since(asked) >= g.cfg.ExchangeInterval:
			asked = time.Now()
			addresses, _ := g.lookUpSeeds() // the seeds that resolve may be enough
			addresses = slices.DeleteFunc(addresses, g.isConnectedTo)
			g.askBatch(addresses[:min(len(addresses), seedBatch)], question{})
		}
		wait.Sleep(g.ctx, pollRetries*g.cfg.RetryInterval)
	}
}

// isConnectedTo reports whether address is that of a responding peer, or of a spare of this cluster.
func (g *Gate) isConnectedTo(address string) bool {
	g.mu.RLock()
	defer g.mu.RUnlock()
	for _, p := range g.peers {
		if p.inCluster() && p.address == address {
			return true
		}
	}
	for _, a := range g.applicants {
		if a.report.Address == address && a.report.Cluster == g.self.Cluster {
			return true
		}
	}
	return false
}

// lookUpSeeds returns the addresses of the seeds in random order. If a lookup fails, it also returns an error.
func (g *Gate) lookUpSeeds() ([]string, error) {
	found := make([][]string, len(g.cfg.Seeds))
	failures := make([]error, len(g.cfg.Seeds))
	var lookups sync.WaitGroup
	for i, seed := range g.cfg.Seeds {
		lookups.Go(func() {
			name, port, _ := net.SplitHostPort(seed) // validated by Open
			hosts, err := g.cfg.Endpoint.LookupHost(g.ctx, name)
			if err != nil {
				failures[i] = fmt.Errorf("cannot resolve the seed %s: %w; check Seeds", seed, err)
			}
			for _, host := range hosts {
				found[i] = append(found[i], net.JoinHostPort(host, port))
			}
		})
	}
	lookups.Wait()
	addresses := slices.Concat(found...)
	rand.Shuffle(len(addresses), func(i, j int) { addresses[i], addresses[j] = addresses[j], addresses[i] })
	failure := cmp.Or(failures...)
	if failure == nil {
		g.mu.Lock()
		g.seeds.addresses = slices.Clone(addresses)
		g.mu.Unlock()
	}
	return addresses, failure
}

// bootstrap makes one attempt to find or start a cluster. It passes the catalog to Config.OnCatalog, or else
// returns what it waits for.
func (g *Gate) bootstrap() error {
	addresses, lookupErr := g.lookUpSeeds()
	g.mu.Lock()
	addresses = slices.Concat(g.seeds.known(), addresses)
	asked := time.Now()
	g.mu.Unlock()

	participants, err := g.askAll(addresses, question{})
	if g.cfg.Offered() != nil {
		return nil
	}
	g.mu.Lock()
	g.seeds.promise.Expire(asked)
	g.mu.Unlock()
	if err := cmp.Or(lookupErr, err); err != nil {
		return err
	}
	self := participants[g.node]
	if self.Bootstrap == nil {
		return errors.New("waiting to reach a member of a running cluster")
	}
	if _, err := self.Bootstrap.ProposeAmong(participants, g.node, time.Now()); err != nil {
		return err
	}

	// The promises must last for another round like the first, which can be slow if it has many addresses.
	limit := min(catalog.PromiseElections*self.ElectionTimeout+2*time.Since(asked), maxPromise)
	q := question{PromiseTo: self.Address, PromiseFor: limit}
	asked = time.Now()
	if !g.answerTo(g.node, q).Promised {
		return errors.New("waiting for another process to bootstrap the cluster")
	}
	participants, err = g.askAll(addresses, q)
	if err != nil {
		return err
	}
	c, err := self.Bootstrap.ProposeAmong(participants, g.node, time.Now())
	if err != nil {
		return err
	}
	if time.Since(asked) >= limit || g.cfg.Offered() != nil {
		return errAskingSeeds
	}
	g.cfg.Logger.Info("bootstrapping a cluster", "cluster_id", c.ID.String(), "processes", len(participants))
	g.cfg.OnCatalog(c)
	return nil
}

// askAll asks at the given addresses, and at those that the answers name. It returns the reports of the
// processes there and of this one. It fails unless all answer, and give the promise that q may ask for.
//
// askAll ends early once it has found a cluster, or a process with a lower ID. That one asks the rest, so
// that n processes need far fewer than n² questions.
func (g *Gate) askAll(addresses []string, q question) (participants catalog.Reports, failure error) {
	var all []string
	add := func(addresses []string) {
		for _, address := range addresses {
			if len(all) <= maxSeedAddresses && !slices.Contains(all, address) {
				all = append(all, address)
			}
		}
	}
	add(addresses)
	participants = catalog.Reports{}
	var unanswered []protocol.Peer
	var found *catalog.Catalog
	done := false
	for next := 0; next < len(all) && !done; {
		batch := all[next:min(next+seedBatch, len(all))]
		next += len(batch)
		for i, a := range g.askBatch(batch, q) {
			switch {
			case errors.Is(a.err, transport.ErrUnreachable) && batch[i] == g.cfg.Address.String():
				continue // behind NAT, a process may be unable to dial the address that it advertises
			case a.err != nil:
				unanswered = append(unanswered, protocol.Peer{Address: batch[i], Err: a.err})
				continue
			case a.Catalog.Bootstrapped():
				found = a.Catalog
			case q.PromiseTo != "" && !a.Promised:
				failure = fmt.Errorf("the process at %s cannot resolve its seeds, or is helping another process to bootstrap", batch[i])
			}
			participants[a.node] = a.Report
			add(a.Known)
			done = done || a.Catalog == nil && a.node < g.node || g.cfg.Offered() != nil
		}
	}
	slices.SortFunc(unanswered, func(a, b protocol.Peer) int { return cmp.Compare(a.Address, b.Address) })
	g.mu.Lock()
	g.seeds.unanswered = unanswered
	g.mu.Unlock()
	// observeAnswer has taken any cluster that has a quorum. One without is only the second choice: it may be
	// an old store that has returned after the cluster was rebuilt.
	if found != nil {
		if !done {
			g.cfg.OnCatalog(found)
		}
		return nil, errAskingSeeds
	}
	if len(unanswered) > 0 {
		first := unanswered[0]
		failure = fmt.Errorf("a new cluster needs an answer from every address of the seeds, and lacks %d: %s: %w", len(unanswered), first.Address, first.Err)
	}
	if len(all) > maxSeedAddresses {
		failure = fmt.Errorf("the seeds have more than %d addresses: start the cluster with fewer processes", maxSeedAddresses)
	}
	self := g.Reports()[g.node]
	self.Address = g.cfg.Address.String()
	participants[g.node] = self
	return participants, failure
}

// askBatch asks at all addresses at once, and acts on each answer as soon as it arrives.
func (g *Gate) askBatch(addresses []string, q question) []answer {
	answers := make([]answer, len(addresses))
	var asking sync.WaitGroup
	for i, address := range addresses {
		asking.Go(func() {
			answers[i] = g.ask(address, q)
			if answers[i].err == nil {
				g.observeAnswer(address, answers[i])
			}
		})
	}
	asking.Wait()
	return answers
}

func (g *Gate) ask(address string, q question) answer {
	ctx, cancel := context.WithTimeout(g.ctx, seedTimeout)
	defer cancel()
	data, _ := cbor.Marshal(q) // every field can be encoded
	stream, _, err := g.cfg.Endpoint.Dial(ctx, address, protocol.ServiceSeeds, data)
	var rejected *transport.RejectedError
	if errors.As(err, &rejected) {
		err = g.cfg.Explain(rejected)
	}
	if err != nil {
		return answer{err: err}
	}
	defer stream.Close()
	stream.CloseOnDone(ctx)
	g.observeStream(stream)
	a := answer{node: catalog.NodeID(stream.Peer().Node)}
	a.message, a.err = g.receive(stream)
	if a.err == nil && a.node == g.node && a.Start != g.cfg.Identity.Start {
		a.err = errors.New("it runs from a copy of this node's data directory: give each process an empty one")
	}
	return a
}

// observeAnswer acts on what the process at a seed's address has said.
func (g *Gate) observeAnswer(address string, a answer) {
	if a.node == g.node {
		if g.cfg.Address.offer(address, reachedAddress) {
			g.cfg.OnChange()
		}
		return
	}
	g.mu.Lock()
	if p := g.peers[a.node]; p != nil && !p.responds() {
		p.moveTo(a.Report.Address)
	}
	g.mu.Unlock()

	switch c := g.cfg.Identity.State().Catalog; {
	case g.yields(a.message):
		g.cfg.OnYield(a.Catalog)
	case !c.Bootstrapped() && a.Catalog.ReachesQuorum(a.Report):
		g.cfg.OnCatalog(a.Catalog)
	case c != nil:
		g.offerCatalog(a.node, a.message)
	}
}
