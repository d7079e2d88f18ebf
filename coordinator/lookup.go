package coordinator

import (
	"context"
	"strings"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// RequestState is the state of a request made with [WithRequestID].
type RequestState uint8

// The request states.
const (
	RequestAbsent  RequestState = iota // not found, and cannot take effect later
	RequestPending                     // being submitted, canceled or released
	RequestQueued                      // waiting for a key
	RequestHeld                        // granted and still held
)

func (s RequestState) String() string { return enumName(s, "absent", "pending", "queued", "held") }

// RequestInfo is the result of [Coordinator.LookupRequest].
type RequestInfo struct {
	State RequestState
	// Token is the key's fencing token if State is RequestHeld.
	Token token.Token
	// Position is the queue position, starting at 1, if State is RequestQueued. For
	// a multi-key request it is the highest position among the keys of the group in
	// which the request is waiting.
	Position int
}

// LookupRequest returns the state of the request that this Coordinator made for
// key with [WithRequestID]. Use it to monitor a queue position or to resolve an
// [OutcomeUnknown]. Requests made before the process restarted are reported as
// absent.
//
// Pending and queued requests are reported without contacting a quorum, so a
// position may be slightly stale. In other cases LookupRequest first commits a log
// entry, which ensures that an absent request cannot take effect later. It returns
// [ErrUnavailable] under the same conditions as Inspect.
func (c *Coordinator) LookupRequest(ctx context.Context, key, requestID string) (RequestInfo, error) {
	key = strings.Clone(key)
	requestID = strings.Clone(requestID)
	var p problems
	p.checkLen("request ID", requestID, statemachine.MaxRequestIDBytes)
	if err := checkQuery(ctx, "LookupRequest", key, p); err != nil {
		return RequestInfo{}, err
	}
	var info RequestInfo
	err := c.withGroupOf(ctx, key, func(g *group) error {
		return g.read(ctx, func(ctx context.Context) (err error) {
			info, err = c.lookupRequest(ctx, g.view, key, requestID)
			return err
		})
	})
	if err != nil {
		return RequestInfo{}, &Error{"LookupRequest", truncate(key), OutcomeNotApplied, err}
	}
	return info, nil
}

func (c *Coordinator) lookupRequest(ctx context.Context, v *clusterView, key, id string) (RequestInfo, error) {
	local, waiting := c.dedup.lookup(key, id)
	if local.State != RequestPending {
		if !roundTrip(ctx, nil, v.groupOf(key)) {
			return RequestInfo{}, context.Cause(ctx)
		}
		local, waiting = c.dedup.lookup(key, id)
	}
	switch {
	case waiting != nil:
		key = waiting.claims[0].Key // a multi-key request may be waiting in another group
	case local.State != RequestAbsent:
		// Local state takes precedence: after a local handoff, the group still lists
		// the new holder as a waiter.
		return local, nil
	}
	g := v.groupOf(key)
	result, err := g.route.Query(ctx, protocol.Query{Request: &protocol.RequestQuery{Key: key, RequestID: id, Session: statemachine.SessionID(g.sessionID.Load())}})
	switch {
	case err != nil || !result.Found:
		return local, err
	case result.Position > 0:
		return RequestInfo{State: RequestQueued, Position: result.Position}, nil
	}
	// The group has granted the request, but no caller has the lease.
	return RequestInfo{State: RequestPending}, nil
}
