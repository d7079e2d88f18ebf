package partition

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/callstream"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// slowCheckInterval is how often a Service looks for slow handlers. One check serves all calls, so
// that none needs a timer.
const slowCheckInterval = time.Second

// A callLog tells an operator about the calls of a Service that are refused, slow or stuck. Each
// kind has its own limit, so that a flood of refusals cannot hide the handler that causes it.
type callLog struct {
	set                  *Set
	showsKeys            bool
	refused, slow, stuck *bridge.LimitedLog
}

func newCallLog(set *Set, showsKeys bool) *callLog {
	logger := set.c.Logger()
	return &callLog{
		set:       set,
		showsKeys: showsKeys,
		refused:   bridge.NewLimitedLog(logger, slog.LevelWarn),
		slow:      bridge.NewLimitedLog(logger, slog.LevelWarn),
		stuck:     bridge.NewLimitedLog(logger, slog.LevelWarn),
	}
}

// describe returns the attributes that identify a call, followed by more.
func (l *callLog) describe(r *callstream.Request, more ...any) []any {
	p := l.set.Of(r.Key)
	attrs := []any{"method", r.Method, "partition", p, bridge.PartitionKeyAttr, l.set.key(p)}
	if l.showsKeys {
		attrs = append(attrs, "key", r.Key)
	}
	return append(attrs, more...)
}

// logRefusal logs a call that overload has kept from running. reason must not contain its key.
func (l *callLog) logRefusal(r callstream.Accepted, reason string) {
	attrs := l.describe(r.Request, "waited", time.Since(r.Arrived), "cause", reason)
	l.refused.Log("refused a routed call", attrs...)
}

// A runningCall is a call whose handler has started.
type runningCall struct {
	callstream.Accepted
	began        time.Time
	isLoggedSlow bool
}

// describeRunning is like describe, and adds the times of the call.
func (l *callLog) describeRunning(call runningCall) []any {
	return l.describe(call.Request, "waited", call.began.Sub(call.Arrived), "ran", time.Since(call.began))
}

// runningCalls holds the calls whose handlers run in one term. The zero value is ready to use.
type runningCalls struct {
	mu    sync.Mutex
	calls map[*callstream.Request]runningCall
}

// begin records that the handler of r starts in t.
func (l *callLog) begin(t *term, r callstream.Accepted) {
	call := runningCall{Accepted: r, began: time.Now()}
	t.handlers.mu.Lock()
	defer t.handlers.mu.Unlock()
	if t.handlers.calls == nil {
		t.handlers.calls = map[*callstream.Request]runningCall{}
	}
	t.handlers.calls[r.Request] = call
}

// end undoes begin, and returns when the handler began.
func (l *callLog) end(t *term, r callstream.Accepted) (began time.Time) {
	t.handlers.mu.Lock()
	defer t.handlers.mu.Unlock()
	call := t.handlers.calls[r.Request]
	delete(t.handlers.calls, r.Request)
	l.logIfSlow(call) // it may have become slow since the last check
	return call.began
}

// logIfSlow logs a call whose handler has run for longer than a stop allows, unless it was logged
// before. It reports whether it has.
func (l *callLog) logIfSlow(call runningCall) bool {
	if call.isLoggedSlow || time.Since(call.began) <= drainTimeout {
		return false
	}
	l.slow.Log("a handler has run for longer than a stop of its partition allows", l.describeRunning(call)...)
	return true
}

// watch logs the slow handlers that are still running, until ctx is done.
func (l *callLog) watch(ctx context.Context) {
	for wait.Sleep(ctx, slowCheckInterval) {
		l.set.running.each(l.logSlow)
	}
}

// logSlow passes the running calls of t to logIfSlow.
func (l *callLog) logSlow(t *term) {
	t.handlers.mu.Lock()
	defer t.handlers.mu.Unlock()
	for request, call := range t.handlers.calls {
		if l.logIfSlow(call) {
			call.isLoggedSlow = true
			t.handlers.calls[request] = call
		}
	}
}

// logStuck logs each call that still runs in t, which should have ended.
func (l *callLog) logStuck(t *term) {
	t.handlers.mu.Lock()
	defer t.handlers.mu.Unlock()
	for _, call := range t.handlers.calls {
		l.stuck.Log("a handler has not returned, although its context is canceled", l.describeRunning(call)...)
	}
}
