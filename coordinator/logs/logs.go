// Package logs writes coordinator events to a [log/slog] logger.
//
//	cfg.Observers = append(cfg.Observers, logs.New(slog.Default(), logs.Options{}))
//
// # Levels
//
//   - Debug: routine acquires and releases, including timeouts and cancellations.
//   - Info: leader changes, renewal recovery, the start and end of this process's terms in
//     package election, and leases or requests ended by Close.
//   - Warn: lost, revoked or expired leases, late releases, renewals failing for a
//     quarter of the shortest TTL, deadlocks, unavailable groups, full queues and
//     dropped events.
//
// Records are written asynchronously but carry the time of the event, so they may
// appear out of order relative to other output.
//
// # Rate limiting
//
// At Info and above, each message is logged at most [Options.LinesPerMinute]
// times per minute. The number of suppressed records is logged with the first
// event after that minute. Debug records are not limited.
//
// # Attributes
//
// Records about a request include key, keys (the count, if more than one),
// mode (of the first key, unless exclusive), permits and capacity (of a semaphore),
// request, request_id, token, group and ttl. Depending on the event, they also
// include from and to (states), duration, remaining, result, outcome, loss,
// error and blocked_by (the first holder that a request was queued behind, such as
// "pod-2" or "client billing/pod-7"). The group is 0 if a client has not connected
// yet. Lease metadata and context values are never logged.
package logs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/token"
)

// DefaultLinesPerMinute is the default for [Options.LinesPerMinute].
const DefaultLinesPerMinute = 60

// Options configures the observer. The zero value is ready to use.
type Options struct {
	// NormalizeKey, if non-nil, maps each key to the value to log, for example
	// "order/4711" to "order/{id}". Error text that could contain keys is then
	// omitted, and "(withheld)" stands for an error of which nothing remains. That includes the
	// causes of failed jobs and routed calls. Request IDs, and the reason in the record "lock
	// revoked", are logged unchanged.
	//
	// NormalizeKey also applies to the records that the Coordinator writes to its own Logger, and
	// package metrics publishes its results as the labels of elections and jobs. For that, put the
	// result of New into Observers without wrapping it. If several observers have a NormalizeKey,
	// the Coordinator uses the first. To label the metrics without hiding anything in the log, use
	// metrics.WithKeyLabel instead.
	//
	// NormalizeKey must be safe for concurrent use.
	NormalizeKey func(key string) string
	// LinesPerMinute limits each message at Info and above. If it is not positive,
	// DefaultLinesPerMinute is used.
	LinesPerMinute int
}

// New returns an observer that writes to logger, or to [slog.Default] if that is nil. A slow
// handler causes events to be dropped and counted; it never delays lock operations. Nodes that
// share the observer also share its rate limits.
func New(logger *slog.Logger, o Options) coordinator.Observer {
	if o.LinesPerMinute <= 0 {
		o.LinesPerMinute = DefaultLinesPerMinute
	}
	return &observer{
		logger:  cmp.Or(logger, slog.Default()),
		options: o,
		limiter: limiter{perMinute: o.LinesPerMinute, windows: make(map[string]*window)},
		leaders: make(map[int]string),
	}
}

type observer struct {
	logger  *slog.Logger
	options Options
	limiter limiter

	mu      sync.Mutex
	leaders map[int]string // the name of the last known one, by group
}

// Redaction implements bridge.RedactingObserver.
func (o *observer) Redaction() *bridge.Redaction {
	if o.options.NormalizeKey == nil {
		return nil
	}
	return &bridge.Redaction{NormalizeKey: o.options.NormalizeKey, ErrorText: redactError}
}

// Observe implements coordinator.Observer.
func (o *observer) Observe(e coordinator.Event) {
	switch e := e.(type) {
	case *coordinator.StateEvent:
		o.stateChanged(e)
	case *coordinator.LateReleaseEvent:
		level, message := slog.LevelWarn, "lease released after loss"
		if e.Loss == coordinator.LossClosed { // expected during shutdown
			level, message = slog.LevelInfo, "lease released after close"
		}
		o.write(level, message, e.At, func() []slog.Attr {
			return append(o.requestAttrs(&e.RequestMeta), slog.Duration("duration", e.After), slog.String("loss", e.Loss.String()))
		})
	case *coordinator.RenewalEvent:
		level, message := slog.LevelInfo, "renewal recovered"
		switch {
		case e.Failing && e.Persistent:
			level, message = slog.LevelWarn, "renewal failing"
		case e.Failing:
			message = "renewal attempt failed"
		}
		if !e.Persistent || e.Leases == 0 { // the failure was brief or affects no lease
			level = slog.LevelDebug
		}
		o.write(level, message, e.At, groupAttrs(e.Group, e.Leases))
	case *coordinator.CommitEvent:
		o.reportSuppressed(e.At) // commits occur regularly while leases are held
	case *coordinator.ExpiryEvent:
		o.write(slog.LevelWarn, "leases expired", e.At, groupAttrs(e.Group, e.Leases))
	case *coordinator.LeaderEvent:
		o.leaderChanged(e)
	case *coordinator.DroppedEvent:
		o.write(slog.LevelWarn, "events dropped: logger too slow", time.Now(), func() []slog.Attr {
			return []slog.Attr{slog.Uint64("events", e.Events)}
		})
	}
}

// leaderChanged logs a leader change. Every group starts without a leader, so a
// missing leader is logged at Info only if the group has had one.
func (o *observer) leaderChanged(e *coordinator.LeaderEvent) {
	o.mu.Lock()
	previous := o.leaders[e.Group]
	o.leaders[e.Group] = cmp.Or(e.LeaderName, previous)
	o.mu.Unlock()
	level, message := slog.LevelInfo, "leader elected"
	if e.Leader == 0 {
		message = "no leader"
		if previous == "" {
			level = slog.LevelDebug
		}
	}
	o.write(level, message, e.At, func() []slog.Attr {
		attrs := []slog.Attr{slog.Int("group", e.Group)}
		if e.Leader != 0 {
			attrs = append(attrs, slog.String("leader", e.LeaderName))
		}
		if previous != "" {
			attrs = append(attrs, slog.String("previous", previous))
		}
		return append(attrs, slog.Uint64("term", e.Term))
	})
}

func groupAttrs(group, leases int) func() []slog.Attr {
	return func() []slog.Attr { return []slog.Attr{slog.Int("group", group), slog.Int("leases", leases)} }
}

func (o *observer) stateChanged(e *coordinator.StateEvent) {
	attrs := func() []slog.Attr {
		attrs := append(o.requestAttrs(&e.RequestMeta),
			slog.String("from", e.From.String()), slog.String("to", e.To.String()), slog.Duration("duration", e.Duration))
		switch e.To {
		case coordinator.StateReleasing:
			attrs = append(attrs, slog.Duration("remaining", e.Remaining))
		case coordinator.StateLost:
			attrs = append(attrs, slog.String("loss", e.Loss.String()))
		case coordinator.StateFailed:
			attrs = append(attrs, slog.String("result", e.Result.String()), slog.String("outcome", e.Outcome.String()))
		}
		if len(e.BlockedBy) > 0 {
			attrs = append(attrs, slog.String("blocked_by", e.BlockedBy[0].Process.String()))
		}
		if text := o.errorText(e.Err); text != "" {
			attrs = append(attrs, slog.String("error", text))
		}
		return attrs
	}
	level, message := describe(e)
	o.write(level, message, e.At, attrs)
	switch {
	case e.Election && e.To == coordinator.StateActive:
		o.write(slog.LevelInfo, "term started", e.At, attrs)
	case e.Election && e.From == coordinator.StateActive:
		o.write(slog.LevelInfo, "term ended", e.At, attrs)
	}
}

func (o *observer) errorText(err error) string {
	switch {
	case err == nil:
		return ""
	case o.options.NormalizeKey != nil:
		return redactError(err)
	}
	return err.Error()
}

// describe returns the level and message for a state change.
func describe(e *coordinator.StateEvent) (slog.Level, string) {
	switch e.To {
	case coordinator.StateQueued:
		return slog.LevelDebug, "request queued"
	case coordinator.StateActive:
		return slog.LevelDebug, "lease acquired"
	case coordinator.StateReleasing:
		return slog.LevelDebug, "lease released"
	case coordinator.StateReleased:
		return slog.LevelDebug, "release confirmed"
	case coordinator.StateLost:
		if e.Loss == coordinator.LossClosed {
			return slog.LevelInfo, "lease ended by close"
		}
		return slog.LevelWarn, "lease lost"
	}
	switch e.Result {
	case coordinator.ResultLocked, coordinator.ResultTimeout, coordinator.ResultCanceled:
		return slog.LevelDebug, "lease not acquired"
	case coordinator.ResultClosed:
		return slog.LevelInfo, "request ended by close"
	}
	return slog.LevelWarn, "acquire failed"
}

func (o *observer) requestAttrs(s *coordinator.RequestMeta) []slog.Attr {
	key := s.Keys[0]
	if o.options.NormalizeKey != nil {
		key = o.options.NormalizeKey(key)
	}
	attrs := make([]slog.Attr, 0, 16)
	attrs = append(attrs, slog.String("key", key))
	if len(s.Keys) > 1 {
		attrs = append(attrs, slog.Int("keys", len(s.Keys)))
	}
	if s.Access.Mode != coordinator.ModeExclusive {
		attrs = append(attrs, slog.String("mode", s.Access.Mode.String()))
	}
	if s.Access.Mode == coordinator.ModeSemaphore {
		attrs = append(attrs, slog.Int("permits", s.Access.Permits), slog.Int("capacity", s.Access.Capacity))
	}
	attrs = append(attrs, slog.Uint64("request", s.Request))
	if s.RequestID != "" {
		attrs = append(attrs, slog.String("request_id", s.RequestID))
	}
	if s.Token != 0 {
		attrs = append(attrs, slog.Any("token", s.Token))
	}
	return append(attrs, slog.Int("group", s.Group), slog.Duration("ttl", s.TTL))
}

// write logs a record, subject to the logger's level and the rate limit.
func (o *observer) write(level slog.Level, message string, at time.Time, attrs func() []slog.Attr) {
	o.reportSuppressed(at)
	if !o.logger.Enabled(context.Background(), level) || level >= slog.LevelInfo && !o.limiter.allow(message, at) {
		return
	}
	o.emit(level, message, at, attrs())
}

// emit calls the handler directly so that the record has the event's time.
func (o *observer) emit(level slog.Level, message string, at time.Time, attrs []slog.Attr) {
	var caller [1]uintptr
	runtime.Callers(2, caller[:]) // skip Callers and emit
	record := slog.NewRecord(at, level, message, caller[0])
	record.AddAttrs(attrs...)
	_ = o.logger.Handler().Handle(context.Background(), record) // slog.Logger also ignores this error
}

// reportSuppressed logs the counts of suppressed records for expired windows.
func (o *observer) reportSuppressed(at time.Time) {
	for _, omitted := range o.limiter.flush(at) {
		if o.logger.Enabled(context.Background(), slog.LevelWarn) {
			o.emit(slog.LevelWarn, "log records suppressed", at, omitted.attrs())
		}
	}
}

// sentinels are errors whose text never contains a key.
var sentinels = []error{
	coordinator.ErrUnavailable, coordinator.ErrLimitExceeded, coordinator.ErrLocked, coordinator.ErrLeaseLost, coordinator.ErrClosed,
	coordinator.ErrRevoked, coordinator.ErrWouldDeadlock, coordinator.ErrModeMismatch, coordinator.ErrInvalid, coordinator.ErrPermissionDenied,
	token.ErrStale, context.DeadlineExceeded, context.Canceled,
}

// withheld is logged in place of an error of which no part may be shown.
const withheld = "(withheld)"

// redactError returns the parts of err that cannot contain keys: sentinel errors,
// peer rejections, disk space errors and the fence that rejected a token. The result may be empty.
func redactError(err error) string {
	var parts []string
	for _, known := range sentinels {
		if errors.Is(err, known) {
			parts = append(parts, known.Error())
		}
	}
	if rejected, ok := errors.AsType[*protocol.PeerRejectedError](err); ok {
		parts = append(parts, rejected.Error())
	}
	if space, ok := errors.AsType[*protocol.DiskSpaceError](err); ok {
		parts = append(parts, space.Error())
	}
	if stale, ok := errors.AsType[*token.StaleError](err); ok {
		parts = append(parts, fmt.Sprintf("highest accepted is %v", stale.Highest))
	}
	if len(parts) == 0 {
		return withheld
	}
	return strings.Join(parts, "; ")
}

// limiter limits each message to perMinute records in a fixed one-minute window.
// Unlike a token bucket, a window has an end at which to report the number of
// suppressed records.
type limiter struct {
	perMinute int

	mu         sync.Mutex
	windows    map[string]*window // keyed by message, of which there is a fixed set
	unreported int                // number of windows with unreported suppressed records
}

// window counts the records of one message.
type window struct {
	since      time.Time
	lines      int
	suppressed int
}

// expired reports whether at is outside the window. Slightly older events belong
// to the window because events can arrive out of order. A larger backward step of
// the clock starts a new window.
func (w *window) expired(at time.Time) bool { return at.Sub(w.since).Abs() >= time.Minute }

// allow reports whether message may be logged at the given time.
func (l *limiter) allow(message string, at time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := l.windows[message]
	if w == nil {
		w = &window{}
		l.windows[message] = w
	}
	if w.expired(at) {
		w.since, w.lines = at, 0
	}
	if w.lines < l.perMinute {
		w.lines++
		return true
	}
	if w.suppressed == 0 {
		l.unreported++
	}
	w.suppressed++
	return false
}

// suppression is the number of records suppressed for one message.
type suppression struct {
	message string
	lines   int
}

// flush returns and resets the suppressed counts of expired windows.
func (l *limiter) flush(at time.Time) (all []suppression) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.unreported == 0 {
		return nil
	}
	for message, w := range l.windows {
		if w.suppressed > 0 && w.expired(at) {
			all = append(all, suppression{message, w.suppressed})
			w.suppressed = 0
			l.unreported--
		}
	}
	slices.SortFunc(all, func(a, b suppression) int { return cmp.Compare(a.message, b.message) })
	return all
}

func (o suppression) attrs() []slog.Attr {
	return []slog.Attr{slog.String("message", o.message), slog.Int("count", o.lines)}
}
