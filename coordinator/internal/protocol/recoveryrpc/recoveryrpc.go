// Package recoveryrpc has the messages and the client of the recovery service.
//
// A recovery cannot use the client protocol, which only a running member serves. Every process with
// a data directory serves this one, even if the directory is empty or has retired. A stream carries
// one [Request] and one [Response]. They follow the rules of package wire, and unknown fields are
// ignored. See [catalog.Recovery] for the steps.
package recoveryrpc

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

const (
	// MaxRequestBytes is the maximum size of an encoded Request.
	MaxRequestBytes  = 64 << 10
	maxResponseBytes = 2 * statemachine.MaxCatalogBytes

	// Timeout limits a request, including the survey that the node takes for it.
	Timeout = 30 * time.Second
	// inspectTimeout limits the request for one node's state.
	inspectTimeout = 5 * time.Second
	// maxAddresses limits the addresses that one survey dials.
	maxAddresses = 8 * catalog.MaxMembers
)

// Op is the kind of a Request. The values are part of the wire format.
type Op string

// The kinds of request.
const (
	OpInspect Op = "inspect" // return the node's state
	OpPrepare Op = "prepare" // validate and store a plan
	OpCommit  Op = "commit"  // carry out a plan that all its members have prepared
)

// Request is a request to one node.
type Request struct {
	Op   Op                `cbor:"1,keyasint,omitzero"`
	Plan *catalog.Recovery `cbor:"2,keyasint,omitzero"` // nil for OpInspect
}

// Response answers a Request. At most one field is set.
type Response struct {
	State   *catalog.NodeState `cbor:"1,keyasint,omitzero"` // for OpInspect
	Refused *catalog.Error     `cbor:"2,keyasint,omitzero"`
	Failed  string             `cbor:"3,keyasint,omitzero"` // a later attempt may succeed
}

// ErrorResponse returns the response to a request that has ended with err, which may be nil.
func ErrorResponse(err error) (r Response) {
	if err != nil && !errors.As(err, &r.Refused) {
		r.Failed = err.Error()
	}
	return r
}

// Err is the inverse of ErrorResponse.
func (r Response) Err() error {
	switch {
	case r.Refused != nil:
		return r.Refused
	case r.Failed != "":
		return errors.New(r.Failed)
	}
	return nil
}

// Encode returns the frame of a Request or Response.
func Encode[M Request | Response](message M) []byte {
	frame, _ := cbor.Marshal(message) // every field can be encoded
	return frame
}

// DecodeRequest parses and checks a frame. The error is a *catalog.Error.
func DecodeRequest(frame []byte) (r Request, err error) {
	if err := wire.DecodeUTF8(frame, &r); err != nil {
		return r, catalog.ErrInvalid.Errorf("%v", err)
	}
	switch {
	case r.Op == OpInspect:
		return r, nil
	case r.Op != OpPrepare && r.Op != OpCommit || r.Plan == nil:
		return r, catalog.ErrInvalid.Errorf("unsupported request %.16q", r.Op)
	}
	return r, r.Plan.Validate()
}

// DecodeResponse parses and checks a frame.
func DecodeResponse(frame []byte) (r Response, err error) {
	if err := wire.DecodeUTF8(frame, &r); err != nil {
		return r, err
	}
	if r.State != nil && r.State.Catalog != nil {
		return r, r.State.Catalog.Check()
	}
	return r, nil
}

// Client sends requests to the nodes of a cluster.
type Client struct {
	// Endpoint is nil in a member without a network.
	Endpoint *transport.Endpoint
	// Seeds and Addresses are where a survey starts. A seed's host may stand for several nodes.
	Seeds, Addresses []string
	// Local serves the requests for the node in this process. It is nil in a client.
	Local func(context.Context, Request) Response
}

// local is the address of the node in this process.
const local = ""

// Call sends a request to the node at an address from Result.Addresses. A refusal is a
// *catalog.Error.
func (c Client) Call(ctx context.Context, address string, request Request) (Response, error) {
	ctx, cancel := context.WithTimeout(ctx, Timeout)
	defer cancel()
	if address == local {
		response := c.Local(ctx, request)
		return response, response.Err()
	}
	stream, _, err := c.Endpoint.Dial(ctx, address, protocol.ServiceRecovery, nil)
	if err != nil {
		return Response{}, err
	}
	defer stream.Close()
	stream.CloseOnDone(ctx)
	if err := stream.Send(Encode(request)); err != nil {
		return Response{}, err
	}
	frame, err := stream.Receive(maxResponseBytes, nil)
	if err != nil {
		return Response{}, err
	}
	response, err := DecodeResponse(frame)
	if err != nil {
		return Response{}, err
	}
	if response.State != nil && uint64(response.State.Node) != stream.Peer().Node {
		return Response{}, fmt.Errorf("%v claims to be node %d", stream.Peer(), response.State.Node)
	}
	return response, response.Err()
}

// Result is the result of Client.Survey.
type Result struct {
	Survey catalog.Survey
	// Addresses holds the address at which each directory has answered.
	Addresses map[catalog.StoreID]string
	// Errors holds the error of each address at which none has.
	Errors map[string]error
}

// Survey asks for the states of the local node, of the nodes at c.Seeds and c.Addresses, and of
// those at every address that any of them knows.
func (c Client) Survey(ctx context.Context) Result {
	s := &surveyor{client: c, asked: map[string]bool{}, follow: true}
	s.start(ctx, c.Addresses...)
	for _, seed := range c.Seeds {
		s.running.Go(func() { s.startSeed(ctx, seed) })
	}
	if c.Local != nil {
		s.running.Go(func() { s.inspect(ctx, local) })
	}
	return s.wait()
}

// Inspect is like Survey, but asks only at the given addresses from Result.Addresses.
func (c Client) Inspect(ctx context.Context, addresses []string) Result {
	s := &surveyor{client: c}
	for _, address := range addresses {
		s.running.Go(func() { s.inspect(ctx, address) })
	}
	return s.wait()
}

// surveyor collects a Result.
type surveyor struct {
	client  Client
	follow  bool // also ask at the addresses that the nodes know
	running sync.WaitGroup

	mu      sync.Mutex
	asked   map[string]bool
	answers []answer
}

type answer struct {
	address string
	state   *catalog.NodeState
	err     error
}

func (s *surveyor) startSeed(ctx context.Context, seed string) {
	host, port, _ := net.SplitHostPort(seed) // validated by Connect
	hosts, err := s.client.Endpoint.LookupHost(ctx, host)
	if err != nil {
		s.start(ctx, seed) // records the error
	}
	for _, host := range hosts {
		s.start(ctx, net.JoinHostPort(host, port))
	}
}

func (s *surveyor) start(ctx context.Context, addresses ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, address := range addresses {
		if s.client.Endpoint != nil && address != local && !s.asked[address] && len(s.asked) < maxAddresses {
			s.asked[address] = true
			s.running.Go(func() { s.inspect(ctx, address) })
		}
	}
}

func (s *surveyor) inspect(ctx context.Context, address string) {
	limited, cancel := context.WithTimeout(ctx, inspectTimeout)
	defer cancel()
	response, err := s.client.Call(limited, address, Request{Op: OpInspect})
	if err == nil && response.State == nil {
		err = errors.New("the response has no state")
	}
	if err == nil && s.follow {
		addresses := response.State.Addresses()
		if address == local {
			// The node may have no listener, or be unable to reach its own address.
			addresses = slices.DeleteFunc(addresses, func(a string) bool { return a == response.State.Address })
		}
		s.start(ctx, addresses...)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.answers = append(s.answers, answer{address, response.State, err})
}

func (s *surveyor) wait() Result {
	s.running.Wait()
	result := Result{Addresses: map[catalog.StoreID]string{}, Errors: map[string]error{}}
	slices.SortFunc(s.answers, func(a, b answer) int { return cmp.Compare(a.address, b.address) }) // local first
	for _, a := range s.answers {
		if a.err != nil {
			result.Errors[a.address] = a.err
			continue
		}
		// A process can answer at several addresses. Copies of a directory differ in their own address.
		seen := slices.ContainsFunc(result.Survey, func(n catalog.NodeState) bool {
			return n.Node == a.state.Node && n.Address == a.state.Address
		})
		if !seen {
			result.Survey = append(result.Survey, *a.state)
			result.Addresses[a.state.Store] = a.address
		}
	}
	slices.SortStableFunc(result.Survey, func(a, b catalog.NodeState) int { return cmp.Compare(a.Node, b.Node) })
	return result
}

// Err joins r.Errors, in the order of their addresses.
func (r Result) Err() error {
	var errs []error
	for _, address := range slices.Sorted(maps.Keys(r.Errors)) {
		errs = append(errs, fmt.Errorf("%s: %w", address, r.Errors[address]))
	}
	return errors.Join(errs...)
}
