package partition

import "time"

// maxRepeatedFailure is how soon after its start a call of work must fail for the metrics to expect
// that the next will fail too. It exceeds the time after which Linux gives up connecting.
const maxRepeatedFailure = 3 * time.Minute

// A trial is how long a partition's next call of work must last for the metrics to count it as
// working. The zero value counts it at once.
//
// Work that always fails after a timeout of 30 seconds is running nearly all the time. So if the
// next call is expected to fail too, it counts only once it has clearly outlasted the recent ones.
type trial struct {
	length    time.Duration
	failedKey string // of the last routed call that has ended a call of work
}

// update records a call of work that has ended.
func (t *trial) update(call *workCall, lasted time.Duration) {
	expectsFailure := lasted <= maxRepeatedFailure
	if failure := call.failure.Load(); failure != nil {
		// One bad call does not make its partition idle, even if its caller repeats it. The
		// partition is at fault only if one key after another fails soon after a load, and no call
		// succeeds.
		expectsFailure = failure.key != t.failedKey && failure.isEarly && !call.succeeded.Load()
		t.failedKey = failure.key
	}
	if expectsFailure {
		t.length = max(t.length, lasted+maxRestartDelay)
	} else {
		t.length = 0
	}
}
