package dashboard

import (
	"context"
	"errors"
	"time"
)

const (
	// maxRunning is the number of pages that are built or sent at once.
	maxRunning = 8
	// maxWaiting is the number of further requests that wait for their turn.
	maxWaiting = 256
	// writeTimeout limits the time for sending a page. A page is in memory until it is sent, so
	// that time counts against maxRunning. Clients that do not read would otherwise block the
	// dashboard.
	writeTimeout = 10 * time.Second
)

var errOverloaded = errors.New("too many concurrent requests")

// limiter bounds the number of running and of waiting requests.
type limiter struct {
	accepted chan struct{} // semaphore for running and waiting requests
	running  chan struct{} // semaphore for running requests
}

func newLimiter() limiter {
	return limiter{accepted: make(chan struct{}, maxRunning+maxWaiting), running: make(chan struct{}, maxRunning)}
}

// begin waits until a request may run, and returns a function to call afterwards. It fails if too
// many requests are waiting or ctx is done.
func (l limiter) begin(ctx context.Context) (end func(), err error) {
	select {
	case l.accepted <- struct{}{}:
	default:
		return nil, errOverloaded
	}
	select {
	case l.running <- struct{}{}:
		return func() {
			<-l.running
			<-l.accepted
		}, nil
	case <-ctx.Done():
		<-l.accepted
		return nil, ctx.Err()
	}
}
