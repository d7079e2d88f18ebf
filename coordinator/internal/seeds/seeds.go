// Package seeds asks the processes of a cluster what they know, and returns a [catalog.Round].
//
// That cannot use the client protocol, which only a running member serves. Every process with a
// data directory serves this one, to other such processes and to admins, even if its store is empty
// or has failed. A stream has a [Question] in its handshake, and carries one [catalog.Answer]. They
// follow the rules of package wire, and unknown fields are ignored.
package seeds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

const (
	// Timeout limits one question, including the dial. Starved processes get longer, up to
	// Client.MaxTimeout; see netstream.Endpoint.Extend.
	Timeout = 10 * time.Second
	// MaxPromise limits Question.PromiseFor.
	MaxPromise = catalog.PromiseElections * protocol.MaxElectionTimeout

	// unlistedDelay is how much longer a round waits for the addresses that are only in a catalog
	// than for the others. After a loss they never answer, and every round would last as long as a
	// dial.
	unlistedDelay = time.Second
	// ownLookupTimeout is how long a round waits for the name that the local node advertises. A
	// slower lookup goes on, and a later round has its result. netstream.Endpoint.LookupHost waits
	// briefly for a new result before it returns that one. If ownLookupTimeout were shorter than
	// that wait, a node with a slow name server would never recognize its own address.
	ownLookupTimeout = 500 * time.Millisecond
	// maxAddresses limits the addresses that one round dials, and maxDials those that it dials at
	// once.
	maxAddresses = 1024
	maxDials     = 32
	// maxQuestionBytes leaves room for the rest of a handshake.
	maxQuestionBytes = 3 << 10
	maxAnswerBytes   = 2 * statemachine.MaxCatalogBytes
)

// MemberTimeout returns the Client.MaxTimeout of a process whose cluster has the given MaxTTL, and
// may have leases. It is a small part of a new cluster's wait; see gossip.Gate.makeRound.
func MemberTimeout(maxTTL time.Duration) time.Duration {
	const divisor = 6 // gives Timeout for the default MaxTTL
	return max(Timeout, maxTTL/divisor)
}

// A Question asks a process for its catalog.Answer.
type Question struct {
	// From is the address of the sender. It is required with PromiseFor or Cluster.
	From string `cbor:"1,keyasint,omitzero"`
	// PromiseFor asks for a catalog.Promise if it is positive. It is the time within which the
	// sender will decide.
	PromiseFor time.Duration `cbor:"2,keyasint,omitzero"`
	// Cluster is that of the sender if it has a quorum, so that a process of another cluster can
	// warn of it.
	Cluster catalog.ClusterID `cbor:"3,keyasint,omitzero"`
	// Order is set only by an operator.
	Order *catalog.Order `cbor:"4,keyasint,omitzero"`
	// MayYield is the sender's catalog.Decider.MayYield, or true if the sender is too starved to
	// know. It is set only with Cluster.
	MayYield bool `cbor:"5,keyasint,omitzero"`
}

// Check returns an error if q is malformed or too large.
func (q Question) Check() error {
	if q.PromiseFor > MaxPromise {
		return errors.New("the promise is too long")
	}
	if len(Encode(q)) > maxQuestionBytes {
		return errors.New("too many addresses: remove some from the seeds instead")
	}
	var addresses []string
	if q.PromiseFor > 0 || q.Cluster != 0 {
		addresses = append(addresses, q.From)
	}
	if q.Order != nil {
		addresses = append(addresses, q.Order.Stopped...)
	}
	for _, address := range addresses {
		if _, err := ParsePeerAddress(address); err != nil {
			return fmt.Errorf("address %.64q: %w", address, err)
		}
	}
	return nil
}

// Encode returns the encoding of a question or an answer.
func Encode[M Question | catalog.Answer](message M) []byte {
	data, _ := cbor.Marshal(message) // every field can be encoded
	return data
}

// DecodeQuestion parses and checks the data of a handshake.
func DecodeQuestion(data []byte) (q Question, err error) {
	if err := wire.DecodeUTF8(data, &q); err != nil {
		return q, err
	}
	return q, q.Check()
}

// decodeAnswer parses and checks a frame.
func decodeAnswer(frame []byte) (a catalog.Answer, err error) {
	if err := wire.DecodeUTF8(frame, &a); err != nil {
		return a, err
	}
	validNode := a.Node >= 1 && a.Node <= catalog.MaxNodeID
	validConfig := catalog.ValidSize(a.Config.Size) && catalog.ValidReplicas(a.Config.Replicas) && a.Config.Groups >= 1 && a.Config.Groups <= catalog.MaxGroups
	if !validNode || !validConfig || a.Counter > uint64(token.Max) || a.Catalog != nil && a.Retired != nil {
		return a, errors.New("malformed answer")
	}
	if c := a.Remembered(); c != nil {
		return a, c.Check()
	}
	return a, nil
}

// A Client asks the processes of a cluster.
type Client struct {
	// Endpoint is nil in a member without a network.
	Endpoint *netstream.Endpoint
	// Seeds are where a round starts. A seed's host may stand for several processes.
	Seeds []string
	// Timeout replaces the package's Timeout unless it is zero.
	Timeout time.Duration
	// MaxTimeout, unless it is zero, is how far a scheduling delay can extend a question.
	MaxTimeout time.Duration

	// The remaining fields are nil in a process that is not a node.

	// Local answers for the node in this process.
	Local func(Question) catalog.Answer
	// OnLookup receives each result of resolving Seeds.
	OnLookup func(catalog.Lookup)
	// OnAnswer receives each answer as it arrives. If it returns an error, the address counts as
	// silent.
	OnAnswer func(*netstream.Stream, catalog.Answer) error
}

// Lookup resolves c.Seeds, and returns the errors of those that fail. For such a seed it also lists
// the addresses that it last had, which are still worth asking.
func (c Client) Lookup(ctx context.Context) (l catalog.Lookup, errs map[string]error) {
	errs = map[string]error{}
	var mu sync.Mutex
	var lookups sync.WaitGroup
	for _, seed := range c.Seeds {
		lookups.Go(func() {
			name, port, _ := net.SplitHostPort(seed) // validated by Open or Connect
			hosts, err := c.Endpoint.RefreshHost(ctx, name)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				l.Unresolved = append(l.Unresolved, seed)
				errs[seed] = fmt.Errorf("cannot resolve the seed: %w", err)
			}
			for _, host := range hosts {
				l.Addresses = append(l.Addresses, net.JoinHostPort(host, port))
			}
		})
	}
	lookups.Wait()
	if c.OnLookup != nil && ctx.Err() == nil {
		c.OnLookup(l)
	}
	return l, errs
}

// Round sends q to the local node, to every address of c.Seeds, and to every address that an answer
// has in its lookup or its catalog. It blocks until the listed addresses have answered or timed
// out.
func (c Client) Round(ctx context.Context, q Question) catalog.Round {
	round := catalog.Round{Began: time.Now()}
	round.Lookup, round.Errors = c.Lookup(ctx)
	return c.askAll(ctx, round, q)
}

// Repeat is like Round, but uses the lookup of a round that has just ended. A name server may take
// many seconds.
func (c Client) Repeat(ctx context.Context, previous catalog.Round, q Question) catalog.Round {
	return c.askAll(ctx, catalog.Round{Began: time.Now(), Lookup: previous.Lookup, Errors: map[string]error{}}, q)
}

// askAll finishes a round that has its lookup.
func (c Client) askAll(ctx context.Context, round catalog.Round, q Question) catalog.Round {
	list := worklist{listed: map[string]bool{}}
	list.add(round.Lookup.Addresses, true)
	var local catalog.Answer
	if c.Local != nil {
		local = c.Local(q)
		round.Answers = append(round.Answers, local)
		list.addNamed(local)
	}

	type result struct {
		address string
		answer  catalog.Answer
		err     error
	}
	results := make(chan result)
	var giveUp <-chan time.Time // set while only unlisted addresses remain
	asking, cancel := context.WithCancel(ctx)
	defer cancel()
	for c.Endpoint != nil && len(list.waiting)+len(list.running) > 0 {
		for _, address := range list.start() {
			go func() {
				answer, err := c.Ask(asking, address, q)
				results <- result{address, answer, err}
			}()
		}
		if list.awaitsListed() {
			giveUp = nil
		} else if giveUp == nil {
			giveUp = time.After(unlistedDelay)
		}
		var next result
		select {
		case next = <-results:
		case <-giveUp:
			cancel()
			continue
		}
		list.finish(next.address)
		if next.err != nil {
			round.Errors[next.address] = next.err
			continue
		}
		round.Answers = append(round.Answers, next.answer)
		list.addNamed(next.answer)
	}
	if len(round.Errors) > 0 {
		// Behind NAT, a process may be unable to dial its own address.
		for _, address := range c.ownAddresses(ctx, local) {
			if errors.Is(round.Errors[address], netstream.ErrUnreachable) {
				delete(round.Errors, address)
				local.At = address
				round.Answers = append(round.Answers, local)
			}
		}
	}
	round.Ended = time.Now()
	return round
}

// ownAddresses returns the address that the local node advertises, and the same with an IP address
// for its name, as a lookup would list it.
//
// A name stands for an IP address only if it has exactly one. That is where the peers dial this
// node, so a node that is wrong about it cannot work as a member. With several, this could happen:
//
//  1. All processes advertise the name of their service.
//  2. The members are cut off, and new processes take each silent address for their own.
//  3. Their rounds are complete, although the members still grant locks.
//
// Even one address can be wrong. Suppose that A is cut off, and B replaces it under the same name.
// DNS still returns A's address, so B takes that for its own, and bootstraps a cluster. If Size is
// 1, A still has a quorum, and both grant locks. So the name is not resolved if Size is 1.
func (c Client) ownAddresses(ctx context.Context, local catalog.Answer) []string {
	advertised := local.Report.Address
	name, port, err := net.SplitHostPort(advertised)
	if err != nil {
		return nil // the process is not a node, or has yet to learn its address
	}
	if local.Config.Size == 1 {
		return []string{advertised}
	}
	ctx, cancel := context.WithTimeout(ctx, ownLookupTimeout)
	defer cancel()
	hosts, err := c.Endpoint.LookupHost(ctx, name)
	if err != nil || len(hosts) != 1 {
		return []string{advertised}
	}
	return []string{advertised, net.JoinHostPort(hosts[0], port)}
}

// Ask sends q to one address.
func (c Client) Ask(ctx context.Context, address string, q Question) (catalog.Answer, error) {
	timeout := c.Endpoint.Extend(cmp.Or(c.Timeout, Timeout))
	if c.MaxTimeout > 0 {
		timeout = min(timeout, c.MaxTimeout)
	}
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	stream, _, err := c.Endpoint.Dial(limited, address, protocol.ServiceSeeds, Encode(q))
	if err != nil && limited.Err() != nil {
		err = fmt.Errorf("%w: %s does not answer", netstream.ErrUnreachable, address)
	}
	if err != nil {
		return catalog.Answer{}, err
	}
	defer stream.Close()
	stream.CloseOnDone(limited)
	frame, err := stream.Receive(maxAnswerBytes, nil)
	if err != nil {
		return catalog.Answer{}, err
	}
	a, err := decodeAnswer(frame)
	a.At = address
	switch {
	case err != nil:
		return catalog.Answer{}, err
	case uint64(a.Node) != stream.Peer().Node:
		return catalog.Answer{}, fmt.Errorf("%v claims to be node %d", stream.Peer(), a.Node)
	case c.OnAnswer != nil:
		return a, c.OnAnswer(stream, a)
	}
	return a, nil
}

// A worklist holds the addresses of one round, so that each is asked once.
type worklist struct {
	listed           map[string]bool // has every address; true if it is in some lookup
	waiting, running []string
}

// add queues the addresses that are new. Any beyond maxAddresses is not asked, and so counts as
// silent.
func (w *worklist) add(addresses []string, listed bool) {
	for _, address := range addresses {
		wasListed, known := w.listed[address]
		if !known && len(w.listed) == maxAddresses {
			continue
		}
		w.listed[address] = wasListed || listed
		if !known {
			w.waiting = append(w.waiting, address)
		}
	}
}

// addNamed adds the addresses in an answer.
func (w *worklist) addNamed(a catalog.Answer) {
	w.add(a.Lookup.Addresses, true)
	if c := a.Remembered(); c != nil {
		for _, m := range c.Members {
			w.add([]string{m.Address}, false)
		}
	}
}

// start returns the addresses to ask now.
func (w *worklist) start() []string {
	started := w.waiting[:min(len(w.waiting), maxDials-len(w.running))]
	w.waiting = w.waiting[len(started):]
	w.running = append(w.running, started...)
	return started
}

func (w *worklist) finish(address string) {
	w.running = slices.DeleteFunc(w.running, func(other string) bool { return other == address })
}

// awaitsListed reports whether a listed address has yet to answer or fail.
func (w *worklist) awaitsListed() bool {
	listed := func(address string) bool { return w.listed[address] }
	return slices.ContainsFunc(w.running, listed) || slices.ContainsFunc(w.waiting, listed)
}
