package partition

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callstream"
	"github.com/palisade-go/palisade/transport"
)

var (
	errNoPolicies  = errors.New("the owner has not loaded its policy file")
	errBadArgument = errors.New("partition: the argument cannot be decoded")
)

// An encodedHandler is a handler together with the encoding of its argument and its answer. It also
// returns the error that decides whether the partition loads again.
type encodedHandler[S any] func(ctx context.Context, state S, r *callstream.Request) (callstream.Answer, error)

// encodeHandler returns the encodedHandler of handler.
//
// All of it runs in the key's turn. A result or an error may share memory with the state, which the
// next call changes. And a decoded argument can be far larger than its JSON, which is all that the
// bound on the waiting calls counts.
func encodeHandler[S, In, Out any](handler func(context.Context, S, string, In) (Out, error), known knownErrors) encodedHandler[S] {
	return func(ctx context.Context, state S, r *callstream.Request) (callstream.Answer, error) {
		in, err := decode[In](r.Argument)
		r.Argument = nil // the bound on memory has room for only one copy
		if err != nil {
			refusal := failf(callstream.StatusInvalid, "the owner cannot decode the argument of %q: %v", r.Method, err)
			return refusal, Unchanged(errBadArgument)
		}
		out, err := handler(ctx, state, r.Key, in)
		if err != nil {
			return known.answerOf(err), err
		}
		result, err := encode(out)
		if err != nil {
			return failf(callstream.StatusUnknown, "%q has run, but its result cannot be sent: %v", r.Method, err), nil
		}
		return callstream.Answer{Status: callstream.StatusOK, Result: result}, nil
	}
}

// A callee is the owner's side of a Service. It implements callstream.Handler.
type callee[S any] struct {
	*Service[S]
	// A policy that allows a prefix itself as a key allows all keys with that prefix.
	rosterKey, keyPrefix string
}

func newCallee[S any](s *Service[S]) *callee[S] {
	return &callee[S]{Service: s, rosterKey: s.set.rosterKey(), keyPrefix: s.set.keyPrefix()}
}

// Admit implements callstream.Handler.
func (c *callee[S]) Admit(peer transport.Identity) error {
	if peer.Node != 0 {
		return nil
	}
	if !slices.Contains(c.clients, peer.Client) {
		return deniedf("the client %q may not call this Service: add it to ServiceConfig.Clients of the owners", peer.Client)
	}
	if peer.Admin { // no policy applies
		return nil
	}
	rules := c.host.Policies()
	if rules.Unknown {
		return errNoPolicies
	}
	policy := rules.For(peer.Client)
	isDenied := policy != nil && policy.Deny
	if isDenied || !policy.MayRead(c.rosterKey) || !policy.MayRead(c.keyPrefix) {
		return deniedf("the owner's policy file denies the client %q, or does not allow it to read the set's keys", peer.Client)
	}
	return nil
}

func deniedf(format string, args ...any) error {
	return callstream.DeniedError(fmt.Sprintf(format, args...))
}

// Run implements callstream.Handler.
func (c *callee[S]) Run(r callstream.Accepted) (answer callstream.Answer) {
	p := c.set.Of(r.Key)
	s := c.router.servers[p].Load()
	if s == nil {
		return notServed
	}
	c.mu.RLock()
	handler := c.handlers[r.Method]
	c.mu.RUnlock()
	if handler == nil {
		return failf(callstream.StatusNoMethod, "the owner has no method %q: it may run another release of the program", r.Method)
	}

	defer func() {
		if value := recover(); value != nil { // server.do has made the partition load again
			c.panics.Log("a handler has panicked", "key", c.set.key(p), "partition", p, "method", r.Method,
				"cause", fmt.Errorf("%v", value), "stack", string(debug.Stack()))
			answer = failf(callstream.StatusUnknown, "the handler of %q has panicked: see the owner's log", r.Method)
		}
	}()
	return c.runInTurn(s, handler, r)
}

// Overloaded implements callstream.Handler.
func (c *callee[S]) Overloaded(r callstream.Accepted, cause error) {
	c.log.logRefusal(r, cause.Error())
}

// refuse logs a call that cannot get its key's turn, and returns its answer.
func (c *callee[S]) refuse(r callstream.Accepted, format string, args ...any) callstream.Answer {
	answer := failf(callstream.StatusOverloaded, format, args...)
	c.log.logRefusal(r, answer.Text)
	return answer
}

var notServed = callstream.Answer{Status: callstream.StatusNotOwner, Text: "the process does not serve the partition"}

// runInTurn waits for the turn of the request's key, and runs handler.
//
// Suppose that a call could wait until its deadline. Under overload, each call would then start
// just before its caller gives up, so all would be written, and none answered.
func (c *callee[S]) runInTurn(s *server[S], handler encodedHandler[S], r callstream.Accepted) callstream.Answer {
	limit := c.maxWait
	if deadline := r.Deadline(); !deadline.IsZero() {
		halfTime := time.Until(deadline) / 2
		limit = min(limit, max(halfTime, time.Nanosecond))
	}

	var answer callstream.Answer
	hasRun := false
	err := s.do(context.Background(), r.Key, limit, func(ctx context.Context, state S) (err error) {
		hasRun = true
		c.log.begin(s.term, r)
		defer func() {
			began := c.log.end(s.term, r)
			s.counters.ObserveHandler(r.Method, began)
		}()
		answer, err = handler(ctx, state, r.Request)
		return err
	})
	switch {
	case !hasRun && errors.Is(err, ErrNotOwner):
		return notServed
	case !hasRun && errors.Is(err, errTooManyCalls):
		return c.refuse(r, "%d calls are waiting for the key: try again later", MaxWaitingCalls)
	case !hasRun:
		return c.refuse(r, "the key's earlier calls have not finished within %v: try again later", limit)
	case errors.Is(err, errLeaseEnded): // even a refusal may come from outdated memory
		lost := failf(callstream.StatusUnknown, "%v", err)
		lost.Matches = answer.Matches
		return lost
	}
	return answer
}
