package httpfence

import (
	"context"
	"net/http"
	"time"
)

// pastDeadline is a deadline that interrupts blocked I/O immediately.
var pastDeadline = time.Unix(1, 0)

// interruptOnDone calls setDeadline with a past time when ctx is done. stop waits for that call,
// because a ResponseWriter must not be used after its handler has returned. It reports whether the
// call was made.
//
// If the ResponseWriter does not support deadlines, only the client can end a blocked call.
func interruptOnDone(ctx context.Context, setDeadline func(time.Time) error) (stop func() (interrupted bool)) {
	done := make(chan struct{})
	stopFunc := context.AfterFunc(ctx, func() {
		defer close(done)
		_ = setDeadline(pastDeadline)
	})
	return func() bool {
		if stopFunc() {
			return false
		}
		<-done
		return true
	}
}

// clientWriter sends the response to a guarded request, and limits what a client that does not
// read it can hold.
//
// The limit is on the total time of all writes. With a limit for each write, a client could read
// just fast enough, and keep the resource locked for as long as the response lasts.
//
// It aborts a response only through the connection's write deadline, and never refuses a write
// itself. If a middleware hid the deadline, the server would end the response normally after the
// refused writes, and the client would take a part of the body for all of it.
type clientWriter struct {
	http.ResponseWriter
	exchange  *exchange
	remaining time.Duration // of Config.ResponseTimeout
	closed    bool          // the guard has returned

	// Set by the first write.
	reservation   *reservation
	stopInterrupt func() bool
}

// WriteHeader implements http.ResponseWriter. It can block for a 1xx status.
func (w *clientWriter) WriteHeader(status int) {
	_ = w.send(func() error {
		w.ResponseWriter.WriteHeader(status)
		return nil
	})
}

// Write implements http.ResponseWriter.
func (w *clientWriter) Write(p []byte) (n int, err error) {
	err = w.send(func() (err error) {
		n, err = w.ResponseWriter.Write(p)
		return err
	})
	return n, err
}

func (w *clientWriter) flush() error {
	return w.send(http.NewResponseController(w.ResponseWriter).Flush)
}

// send calls write, which may wait for the client.
func (w *clientWriter) send(write func() error) error {
	if w.closed {
		return write()
	}
	if w.reservation == nil {
		w.start()
	}
	start := time.Now()
	timer := time.AfterFunc(w.remaining, func() { w.reservation.cancel(nil) })
	defer timer.Stop()
	err := write()
	w.remaining -= time.Since(start)
	return err
}

// start moves the request from Config.MaxRequests to the budget. From here on the client decides
// how long the request lasts, so it must not keep others from running.
func (w *clientWriter) start() {
	x := w.exchange
	x.stopRunning()
	ctx, reservation := x.budget.reserve(context.Background(), int64(x.bodyBytes))
	w.reservation = reservation
	w.stopInterrupt = interruptOnDone(ctx, http.NewResponseController(w.ResponseWriter).SetWriteDeadline)
}

// close releases the reservation. It must be called before the guard returns.
//
// A router may still write afterward, as Echo does for a handler's error or panic. Such a write
// holds no resource, so it has no limit. It must not make a reservation:
//
//  1. Nothing would release that reservation, and the request would end.
//  2. Later requests would fill the budget, which would reclaim the reservation.
//  3. That would set a deadline on a finished response, which crashes an HTTP/2 server.
func (w *clientWriter) close() {
	w.closed = true
	if w.reservation != nil {
		w.stopInterrupt()
		w.reservation.release()
	}
}
