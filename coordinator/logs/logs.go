package logs

import (
	"context"
	"log/slog"
	"runtime"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

// DefaultLinesPerMinute is the default of Options.LinesPerMinute.
const DefaultLinesPerMinute = 60

// Options say what is written. The zero value of a field means its default.
type Options struct {
	// NormalizeKey returns what is written instead of a key: "order/{id}" for
	// "order/4711", say, so that lines can be grouped and ids stay out of the log.
	// With it an error is written without what may have keys in it: which of this
	// library's errors it is, and what it says of nodes and disks. The request id, which
	// is the program's own, is written as it is. It is called by one goroutine for each
	// node. Default: keys are written as they are.
	NormalizeKey func(key string) string
	// LinesPerMinute bounds the lines of each kind at info and above. Default: 60.
	LinesPerMinute int
}

// New returns an observer that writes to logger. A handler that blocks loses lines,
// which are counted, and holds nobody up. Several nodes may share it, and its limits.
func New(logger *slog.Logger, o Options) coordinator.Observer {
	if o.LinesPerMinute <= 0 {
		o.LinesPerMinute = DefaultLinesPerMinute
	}
	return &observer{logger: logger, options: o, limits: limits{most: o.LinesPerMinute, kinds: make(map[string]*limit)}, led: make(map[int]bool)}
}

type observer struct {
	logger  *slog.Logger
	options Options
	limits  limits

	mu  sync.Mutex
	led map[int]bool // the groups that have had a leader
}

// Observe implements coordinator.Observer.
func (o *observer) Observe(e coordinator.Event) {
	switch e := e.(type) {
	case *coordinator.StateEvent:
		o.transition(e)
	case *coordinator.LateReleaseEvent:
		level, message := slog.LevelWarn, "a lost lease was released only now"
		if e.Loss == coordinator.LossClosed { // a program that stops when it is told to does that
			level, message = slog.LevelInfo, "a lease was released after the end of its node"
		}
		o.write(level, message, e.At, func() []slog.Attr {
			return append(o.subject(&e.RequestMeta), slog.Duration("took", e.After), slog.String("loss", e.Loss.String()))
		})
	case *coordinator.RenewalEvent:
		level, message := slog.LevelInfo, "renewing works again"
		switch {
		case e.Failing && e.Persistent:
			level, message = slog.LevelWarn, "renewing fails"
		case e.Failing:
			message = "an attempt to renew has failed"
		}
		if !e.Persistent || e.Leases == 0 { // nothing is at stake
			level = slog.LevelDebug
		}
		o.write(level, message, e.At, leasesOf(e.Group, e.Leases))
	case *coordinator.CommitEvent:
		o.catchUp(e.At) // the events that come most regularly
	case *coordinator.ExpiryEvent:
		o.write(slog.LevelWarn, "a group has expired leases of this node", e.At, leasesOf(e.Group, e.Leases))
	case *coordinator.LeaderEvent:
		o.leaderChanged(e)
	case *coordinator.DroppedEvent:
		o.write(slog.LevelWarn, "events were not logged: the log is too slow", time.Now(), func() []slog.Attr {
			return []slog.Attr{slog.Uint64("events", e.Events)}
		})
	}
}

// leaderChanged says who leads a group. That nobody does is news only after somebody
// did: each start begins so.
func (o *observer) leaderChanged(e *coordinator.LeaderEvent) {
	o.mu.Lock()
	led := o.led[e.Group]
	o.led[e.Group] = led || e.Leader != 0
	o.mu.Unlock()
	level, message := slog.LevelInfo, "a group is led by a node"
	if e.Leader == 0 {
		message = "a group has no leader"
		if !led {
			level = slog.LevelDebug
		}
	}
	o.write(level, message, e.At, func() []slog.Attr {
		attrs := []slog.Attr{slog.Int("group", e.Group)}
		if e.Leader != 0 {
			attrs = append(attrs, slog.Uint64("leader", uint64(e.Leader)))
		}
		return append(attrs, slog.Uint64("term", e.Term))
	})
}

// leasesOf says how many leases in which group.
func leasesOf(group, leases int) func() []slog.Attr {
	return func() []slog.Attr { return []slog.Attr{slog.Int("group", group), slog.Int("leases", leases)} }
}

func (o *observer) transition(t *coordinator.StateEvent) {
	level, message := lineOf(t)
	o.write(level, message, t.At, func() []slog.Attr {
		attrs := append(o.subject(&t.RequestMeta),
			slog.String("from", t.From.String()), slog.String("to", t.To.String()), slog.Duration("took", t.Duration))
		switch t.To {
		case coordinator.StateReleasing:
			attrs = append(attrs, slog.Duration("remaining", t.Remaining))
		case coordinator.StateLost:
			attrs = append(attrs, slog.String("loss", t.Loss.String()))
		case coordinator.StateFailed:
			attrs = append(attrs, slog.String("wait", t.Result.String()), slog.String("outcome", t.Outcome.String()))
		}
		if text := o.errorText(t.Err); text != "" {
			attrs = append(attrs, slog.String("error", text))
		}
		return attrs
	})
}

// errorText returns what is written of an error, empty for nothing.
func (o *observer) errorText(err error) string {
	switch {
	case err == nil:
		return ""
	case o.options.NormalizeKey != nil:
		return causeOf(err)
	}
	return err.Error()
}

// lineOf returns the level and the message of a transition.
func lineOf(t *coordinator.StateEvent) (slog.Level, string) {
	switch t.To {
	case coordinator.StateQueued:
		return slog.LevelDebug, "a request is queued"
	case coordinator.StateActive:
		return slog.LevelDebug, "a lease is acquired"
	case coordinator.StateReleasing:
		return slog.LevelDebug, "a lease is released"
	case coordinator.StateReleased:
		return slog.LevelDebug, "a release is confirmed"
	case coordinator.StateLost:
		if t.Loss == coordinator.LossClosed {
			return slog.LevelInfo, "a lease has ended with its node"
		}
		return slog.LevelWarn, "a lease is lost"
	}
	switch t.Result {
	case coordinator.ResultLocked, coordinator.ResultTimeout, coordinator.ResultCanceled:
		return slog.LevelDebug, "a request has ended without a lease"
	case coordinator.ResultClosed:
		return slog.LevelInfo, "a request has ended with its node"
	}
	return slog.LevelWarn, "a request has failed"
}

// subject describes a request.
func (o *observer) subject(s *coordinator.RequestMeta) []slog.Attr {
	key := s.Keys[0]
	if o.options.NormalizeKey != nil {
		key = o.options.NormalizeKey(key)
	}
	attrs := make([]slog.Attr, 0, 16)
	attrs = append(attrs, slog.String("key", key))
	if len(s.Keys) > 1 {
		attrs = append(attrs, slog.Int("keys", len(s.Keys)))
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

// write writes a line, unless nobody wants it or there were too many of its kind.
func (o *observer) write(level slog.Level, message string, at time.Time, attrs func() []slog.Attr) {
	o.catchUp(at)
	if !o.logger.Enabled(context.Background(), level) || level >= slog.LevelInfo && !o.limits.pass(message, at) {
		return
	}
	o.put(level, message, at, attrs())
}

// put hands a line to the logger's handler with the time of its event, which is some
// time ago: observers are told of what has gathered.
func (o *observer) put(level slog.Level, message string, at time.Time, attrs []slog.Attr) {
	var caller [1]uintptr
	runtime.Callers(2, caller[:]) // without Callers and put
	line := slog.NewRecord(at, level, message, caller[0])
	line.AddAttrs(attrs...)
	_ = o.logger.Handler().Handle(context.Background(), line) // as slog does: there is nobody to tell
}

// catchUp says how many lines were left out in the minutes that are over.
func (o *observer) catchUp(at time.Time) {
	for _, omitted := range o.limits.omissions(at) {
		if o.logger.Enabled(context.Background(), slog.LevelWarn) {
			o.put(slog.LevelWarn, "lines were left out", at, omitted.attrs())
		}
	}
}
