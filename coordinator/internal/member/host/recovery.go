package host

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/recoveryrpc"
	"github.com/palisade-go/palisade/transport"
)

// preparedLifetime is how long a prepared plan counts. The operator has confirmed it for the
// cluster as it was then. If the command dies, the plan must neither be committed much later,
// nor keep others from using its generation.
const preparedLifetime = 2 * recoveryrpc.Timeout

var errRestarting = errors.New("the node is restarting its replicas")

// recoveryServer serves the recovery service; see catalog.Recovery. It belongs to the Host, because
// it must answer whatever the state of the incarnation. It is safe for concurrent use.
type recoveryServer struct {
	host       *Host
	changing   chan struct{}             // has an element while a plan is prepared or committed
	preparedAt atomic.Pointer[time.Time] // nil until this process prepares a plan
}

func newRecoveryServer(h *Host) *recoveryServer {
	return &recoveryServer{host: h, changing: make(chan struct{}, 1)}
}

// RecoveryClient implements bridge.Host.
func (h *Host) RecoveryClient() recoveryrpc.Client {
	self := transport.Identity{Node: uint64(h.cfg.Node)}
	client := recoveryrpc.Client{
		Local: func(ctx context.Context, r recoveryrpc.Request) recoveryrpc.Response {
			return h.recovery.handle(ctx, self, r)
		},
	}
	if h.cfg.Listen != "" {
		client.Endpoint = h.cfg.Endpoint
		client.Seeds = h.cfg.Seeds
	}
	for _, peer := range h.current.Load().gate.Peers() {
		client.Addresses = append(client.Addresses, peer.Address)
	}
	return client
}

// serve answers the one request of a stream.
func (rs *recoveryServer) serve(request *transport.Request) {
	if request.Peer.Node == 0 && !request.Peer.Admin {
		request.Reject(transport.CodeIdentity, "a recovery needs an admin certificate")
		return
	}
	stream, err := request.Accept(nil)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(rs.host.ctx, recoveryrpc.Timeout)
	defer cancel()
	stream.CloseOnDone(ctx)
	frame, err := stream.Receive(recoveryrpc.MaxRequestBytes, nil)
	if err != nil {
		return
	}
	r, err := recoveryrpc.DecodeRequest(frame)
	response := recoveryrpc.ErrorResponse(err)
	if err == nil {
		response = rs.handle(ctx, request.Peer, r)
	}
	if stream.Send(recoveryrpc.Encode(response)) == nil {
		_, _ = stream.Receive(0, nil) // closing first could discard the response
	}
}

func (rs *recoveryServer) handle(ctx context.Context, from transport.Identity, r recoveryrpc.Request) recoveryrpc.Response {
	if r.Op == recoveryrpc.OpInspect {
		state := rs.state(rs.host.current.Load())
		return recoveryrpc.Response{State: &state}
	}
	select {
	case rs.changing <- struct{}{}:
		defer func() { <-rs.changing }()
	case <-ctx.Done():
		return recoveryrpc.ErrorResponse(ctx.Err())
	}
	response := recoveryrpc.ErrorResponse(rs.change(ctx, from, r))
	if response.Refused != nil {
		rs.host.log.Warn("refused a recovery", "by", from.String(), "cause", response.Refused)
	}
	return response
}

// state describes the node.
func (rs *recoveryServer) state(in *incarnation) catalog.NodeState {
	cfg := rs.host.cfg
	s := in.id.State()
	report := in.reporter.report()
	state := catalog.NodeState{
		Node:       s.Node,
		Store:      s.Store,
		Address:    report.Address,
		Name:       cfg.Name,
		Configured: cfg.Bootstrap,
		TTL:        cfg.TTL,
		Catalog:    s.Catalog,
		Retired:    s.Retired,
		Committed:  s.Recovery,
	}
	for _, replica := range report.Replicas {
		state.Conflict = state.Conflict || len(replica.Conflicts) > 0
	}
	if err := rs.host.storage.Err(); err != nil {
		state.Failure = err.Error()
	}
	if at := rs.preparedAt.Load(); at != nil && time.Since(*at) < preparedLifetime {
		state.Prepared = s.Prepared
	}
	return state
}

// change prepares or commits a plan. It relies on no check of the sender, whose view may be
// incomplete: it asks the other nodes itself.
func (rs *recoveryServer) change(ctx context.Context, from transport.Identity, r recoveryrpc.Request) error {
	in := rs.host.current.Load()
	self := rs.state(in)
	switch {
	case self.Follows(r.Plan):
		return nil
	case !r.Plan.Includes(self):
		return catalog.ErrConflict.Errorf("the plan does not list %s with its present store: repeat the command", self.Name)
	}

	client := rs.host.RecoveryClient()
	for _, m := range r.Plan.Members {
		if m.ID != self.Node {
			client.Addresses = append(client.Addresses, m.Address)
		}
	}
	survey := client.Survey(ctx).Survey
	if err := ctx.Err(); err != nil {
		return err // the survey may lack nodes that would have answered
	}
	check, apply := r.Plan.CheckPrepare, rs.prepare
	if r.Op == recoveryrpc.OpCommit {
		check, apply = r.Plan.CheckCommit, rs.commit
	}
	if err := check(survey); err != nil {
		return err
	}
	if in.loops.ctx.Err() != nil {
		return errRestarting
	}
	rs.host.log.Warn("recovery step accepted", "step", r.Op, "by", from.String(), "generation", r.Plan.Generation, "lost", r.Plan.Lost, "wait", r.Plan.Wait)
	return apply(in, r.Plan)
}

// prepare stores plan. That also shows that the disk works, before any node retires.
func (rs *recoveryServer) prepare(in *incarnation, plan *catalog.Recovery) error {
	if err := in.mark(func(s *datadir.State) { s.Prepared = plan }); err != nil {
		return fmt.Errorf("store the plan: %w", err)
	}
	now := time.Now()
	rs.preparedAt.Store(&now)
	return nil
}

// commit makes the node leave its cluster and bootstrap that of plan.
func (rs *recoveryServer) commit(in *incarnation, plan *catalog.Recovery) error {
	in.discard(func(s *datadir.State) {
		s.Prepared = nil
		s.Recovery = plan
		s.Counter = in.replicas.raiser.highest() // discard has disconnected the replicas
	})
	if in.id.State().Recovery != plan {
		return errors.New("cannot store the plan: check the node's log, and repeat the command")
	}
	return nil
}
