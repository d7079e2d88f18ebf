package partition

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/callstream"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

const (
	// MaxKeyBytes is the maximum length of the key of a [Method]'s call.
	MaxKeyBytes = 4 << 10
	// MaxMethodBytes is the maximum length of a method's name.
	MaxMethodBytes = 128
)

// ErrNotRun means that the handler of a [Method] has certainly not run for a call, and never will.
var ErrNotRun = errors.New("partition: the call did not run")

// A Method runs one call in the owner of key's partition, at most once, and blocks until it has the
// result, ctx is done or its deadline has passed. It is safe for concurrent use.
//
// While the partition has no owner, moves or loads, the call waits, so give ctx a deadline. After a
// crash, that takes up to one TTL. Calls that have waited go on in any order.
//
// Every error is one of three kinds:
//   - It matches [ErrNotRun]. The call can safely be repeated.
//   - It matches [token.ErrUnknownOutcome]. The call may have run, or may still run. Repeat it only
//     with the same idempotency key. That includes every error of a handler that has not used
//     [Unchanged], because a write that has timed out may have committed.
//   - Otherwise the handler has returned an Unchanged error: it has run, and changed nothing.
//
// A handler's error keeps its text, and matches what it has matched of [ServiceConfig.Errors] and
// of the errors of package token. It never matches ErrNotRun, and errors.As does not find its type.
//
// ErrNotRun comes with its reason, which errors.Is finds too:
//   - [ErrNoOwner] and the context's error: no owner has accepted the call in time.
//   - [coordinator.ErrLimitExceeded]: the call has waited too long for its key or for a processor,
//     [MaxWaitingCalls] are waiting for the key, or the unfinished calls of either process take
//     256 MiB.
//   - [coordinator.ErrPermissionDenied]: this client may not call; see [ServiceConfig.Clients].
//   - [errors.ErrUnsupported]: the owner has no handler for the method.
//   - [coordinator.ErrInvalid]: the argument cannot be encoded or decoded, or exceeds
//     [MaxCallBytes], or the key exceeds [MaxKeyBytes].
//   - [coordinator.ErrWouldDeadlock]: ctx derives from the context of a handler.
//   - [coordinator.ErrClosed]: the Coordinator has started to shut down.
//   - [ErrCountMismatch]: the owners have another count.
type Method[In, Out any] func(ctx context.Context, key string, in In) (Out, error)

// Method returns the function that calls the method name, for a process that does not have its
// handler. It does not block. name must be 1 to [MaxMethodBytes] bytes of UTF-8.
func (s *Service[S]) Method[In, Out any](name string) Method[In, Out] {
	if err := cmp.Or(s.err, checkMethodName(name)); err != nil {
		return failingMethod[In, Out](err)
	}
	name = strings.Clone(name)
	return func(ctx context.Context, key string, in In) (Out, error) {
		began := time.Now()
		out, err := s.call[In, Out](ctx, name, key, in)
		s.router.counters.ObserveCall(name, outcomeOf(err), began)
		return out, err
	}
}

// call implements a Method.
func (s *Service[S]) call[In, Out any](ctx context.Context, name, key string, in In) (out Out, _ error) {
	argument, err := encode(in)
	if err != nil {
		return out, notRun(invalidf("the argument of %q cannot be sent: %v", name, err))
	}
	result, err := s.route(ctx, callstream.Request{Method: name, Key: key, Argument: argument})
	if err != nil {
		return out, err
	}
	out, err = decode[Out](result)
	if err != nil {
		return out, unknownf("%q has run, but its result cannot be decoded: %v", name, err)
	}
	return out, nil
}

func checkMethodName(name string) error {
	if name == "" || len(name) > MaxMethodBytes || !utf8.ValidString(name) {
		return invalidf("the method's name %.32q must be 1 to %d bytes of UTF-8", name, MaxMethodBytes)
	}
	return nil
}

// failingMethod returns a Method whose calls do not run because of err.
func failingMethod[In, Out any](err error) Method[In, Out] {
	return func(context.Context, string, In) (out Out, _ error) { return out, notRun(err) }
}

func outcomeOf(err error) bridge.CallOutcome {
	switch {
	case err == nil:
		return bridge.CallOK
	case errors.Is(err, ErrNotRun):
		return bridge.CallNotRun
	case errors.Is(err, token.ErrUnknownOutcome):
		return bridge.CallUnknown
	}
	return bridge.CallUnchanged
}

// route takes a request to its owner, and returns the encoded result.
func (s *Service[S]) route(ctx context.Context, request callstream.Request) ([]byte, error) {
	if len(request.Key) > MaxKeyBytes {
		return nil, notRun(invalidf("key has %d bytes: must be at most %d", len(request.Key), MaxKeyBytes))
	}
	if err := s.router.checkCall(ctx); err != nil {
		return nil, notRun(err)
	}
	ctx, finish := enforceDeadline(ctx)
	defer finish()
	if err := ctx.Err(); err != nil {
		return nil, notRun(err)
	}
	if err := s.hub.Begin(&request); err != nil {
		return nil, notRun(fmt.Errorf("%w: %v", coordinator.ErrLimitExceeded, err))
	}
	defer s.hub.End(&request)
	if wait.IsClosed(s.set.c.Done()) {
		return nil, notRun(coordinator.ErrClosed)
	}

	// The call can still run after its caller has given up, and has reused the memory of the key.
	request.Key = strings.Clone(request.Key)
	c := &serviceCall[S]{Service: s, request: request}
	err := s.router.route(ctx, request.Key, c)
	switch {
	case err == nil:
		return c.answer.Result, s.known.errorOf(c.answer)
	case !c.mayHaveRun:
		return nil, notRun(err)
	case errors.Is(err, token.ErrUnknownOutcome):
		return nil, err
	}
	return nil, unknownf("%q has no answer: %w", request.Method, err)
}

// maxTimerDelay is for how long after its deadline a context is still expected to end.
const maxTimerDelay = 250 * time.Millisecond

// enforceDeadline returns a context that ends at the deadline of ctx, even if ctx does not, like
// some that programs implement themselves. A request and its answer are dropped at the deadline, so
// such a call would otherwise wait for ever. Call finish when the call has ended.
//
// An ordinary ctx has a timer for the same instant, which may fire second. So after a timeout,
// finish waits for it. Otherwise the caller could get the timeout while ctx.Err is still nil.
func enforceDeadline(ctx context.Context) (_ context.Context, finish func()) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return ctx, func() {}
	}
	enforced, cancel := context.WithDeadline(ctx, deadline)
	return enforced, func() {
		if enforced.Err() != nil {
			wait.Sleep(ctx, time.Until(deadline.Add(maxTimerDelay)))
		}
		cancel()
	}
}

// A serviceCall is the carrier of one call of a Method. It takes both ways through the Hub, so that
// a call behaves the same in its owner's process.
type serviceCall[S any] struct {
	*Service[S]
	request    callstream.Request
	answer     callstream.Answer
	mayHaveRun bool // an attempt has ended without ErrNotOwner
}

func (c *serviceCall[S]) runHere(ctx context.Context, _ *server[S]) error {
	return c.send(ctx, c.self.Node, "")
}

// forward dials only an owner that runs a Service. Any tenant that may lock a partition's key can
// publish any value, and must not be able to choose an address for this process to dial.
func (c *serviceCall[S]) forward(ctx context.Context, owner Owner) error {
	address, isMarked := strings.CutPrefix(owner.Value, serviceMark)
	if owner.Process.Node == 0 || !isMarked {
		return fmt.Errorf("%w: nothing was sent, because %v holds the partition without a Service: stop its Run", ErrNotOwner, owner.Process)
	}
	return c.send(ctx, owner.Process.Node, address)
}

func (c *serviceCall[S]) send(ctx context.Context, node coordinator.NodeID, address string) error {
	to := callstream.Target{Service: c.set.name, Node: statemachine.NodeID(node), Address: address}
	answer, err := c.hub.Call(ctx, to, c.request)
	if err == nil && answer.Status == callstream.StatusNotOwner {
		return fmt.Errorf("%w: %s", ErrNotOwner, answer.Text)
	}
	c.answer = answer
	c.mayHaveRun = true
	return err
}

func notRun(reason error) error { return fmt.Errorf("%w: %w", ErrNotRun, reason) }

func unknownf(format string, args ...any) error {
	return fmt.Errorf("partition: %w: %w", token.ErrUnknownOutcome, fmt.Errorf(format, args...))
}
