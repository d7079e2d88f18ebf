package coordinator

import (
	"context"
	"errors"
	"fmt"
)

// AcquireResult says how the wait of a request has ended.
type AcquireResult uint8

// How a wait ends.
const (
	// ResultOther is none of the others: the group refused the request for a reason that
	// this version does not know.
	ResultOther AcquireResult = iota
	ResultAcquired
	ResultLocked      // a try found the key taken
	ResultQueueFull   // ErrQueueFull of a key: Limits.Queue
	ResultNodeFull    // ErrQueueFull of this node: Limits.Requests
	ResultTimeout     // the deadline of the context, or WithWait
	ResultCanceled    // the context was cancelled
	ResultUnavailable // the group gave no answer in time
	ResultLost        // granted, and lost before it could be handed out
	ResultClosed      // the node is closing
)

var waitEndNames = [...]string{"other", "acquired", "locked", "queue_full", "node_full", "timeout", "canceled", "unavailable", "lost", "closed"}

// String returns the name.
func (e AcquireResult) String() string { return nameOf(waitEndNames[:], int(e)) }

// waitEndOf tells from what an acquire returns how its wait has ended. What says
// more comes first: an error has several causes in it.
func waitEndOf(err error) AcquireResult {
	switch {
	case err == nil:
		return ResultAcquired
	case errors.Is(err, ErrLocked):
		return ResultLocked
	case isNodeFull(err):
		return ResultNodeFull
	case errors.Is(err, ErrQueueFull):
		return ResultQueueFull
	case errors.Is(err, ErrClosed):
		return ResultClosed
	case errors.Is(err, ErrLeaseLost):
		return ResultLost
	case errors.Is(err, ErrUnavailable):
		return ResultUnavailable
	case errors.Is(err, context.DeadlineExceeded):
		return ResultTimeout
	case errors.Is(err, context.Canceled):
		return ResultCanceled
	}
	return ResultOther
}

// nodeFullError is the ErrQueueFull of a node that has as many requests as it may.
type nodeFullError struct{ requests int }

func (e *nodeFullError) Error() string {
	return fmt.Sprintf("%v: %d requests of this node wait or hold", ErrQueueFull, e.requests)
}

func (e *nodeFullError) Is(target error) bool { return target == ErrQueueFull }

func isNodeFull(err error) bool {
	var full *nodeFullError
	return errors.As(err, &full)
}

func nameOf(names []string, i int) string {
	if i < len(names) {
		return names[i]
	}
	return names[0]
}
