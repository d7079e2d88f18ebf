package partition

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"
)

// earlyFailureWindow is how soon after a load a routed call must begin for its failure to count as
// a repetition of the one that caused the load.
const earlyFailureWindow = 5 * time.Second

var errCallFailed = errors.New("partition: a routed call has failed")

// A workCall is what a [Router] needs of a running call of work.
type workCall struct {
	partition   int
	ctx         context.Context // as passed to work
	cancel      context.CancelCauseFunc
	failing     *failingKeys // of the claim
	markWorking func()       // ends the time during which the metrics count the partition as idle

	served    atomic.Bool // Serve has been called with the lease
	loaded    time.Time   // when that was; set before any routed call starts
	succeeded atomic.Bool // a routed call has returned nil
	failure   atomic.Pointer[callFailure]
}

// A callFailure is the first failure of a routed call since a load.
type callFailure struct {
	key     string
	err     error
	isEarly bool // the call began within earlyFailureWindow
}

// succeed records that a routed call has returned nil.
func (w *workCall) succeed() {
	if !w.succeeded.Load() {
		w.succeeded.Store(true)
		w.markWorking()
	}
}

// fail records the failure of a routed call for key, and cancels work.
//
// The cause is not err. Serve returns err, and work passes it on. errors.Is would then compare err
// with itself, which panics if it contains a map.
func (w *workCall) fail(key string, began time.Time, err error) {
	key = strings.Clone(key)
	isEarly := began.Sub(w.loaded) < earlyFailureWindow
	w.failure.CompareAndSwap(nil, &callFailure{key: key, err: err, isEarly: isEarly})
	w.cancel(errCallFailed)
	if isEarly { // the retry of a single failure should not wait
		w.failing.add(key)
	}
}

// err returns the first error that was passed to fail, or nil.
func (w *workCall) err() error {
	if failure := w.failure.Load(); failure != nil {
		return failure.err
	}
	return nil
}
