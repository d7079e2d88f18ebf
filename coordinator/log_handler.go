package coordinator

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
)

// asyncHandler is a slog.Handler that queues records for a logWriter. Any method
// of the application's handler may block, so even Enabled, WithAttrs and WithGroup
// are deferred to the logWriter's goroutine.
type asyncHandler struct {
	queue    *subscriber
	minLevel slog.Level
	target   func() slog.Handler
}

func (h *asyncHandler) Enabled(_ context.Context, level slog.Level) bool { return level >= h.minLevel }

func (h *asyncHandler) Handle(_ context.Context, r slog.Record) error {
	clone := slog.NewRecord(r.Time, r.Level, strings.Clone(r.Message), r.PC)
	clone.AddAttrs(cloneAttrs(slices.Collect(r.Attrs))...)
	h.queue.put(&logEvent{h.target, clone})
	return nil
}

func (h *asyncHandler) WithAttrs(attrs []slog.Attr) slog.Handler {
	attrs = cloneAttrs(attrs)
	return &asyncHandler{h.queue, h.minLevel, sync.OnceValue(func() slog.Handler { return h.target().WithAttrs(attrs) })}
}

func (h *asyncHandler) WithGroup(name string) slog.Handler {
	name = strings.Clone(name)
	return &asyncHandler{h.queue, h.minLevel, sync.OnceValue(func() slog.Handler { return h.target().WithGroup(name) })}
}

// cloneAttrs returns a copy of attrs that has its own keys and string values.
func cloneAttrs(attrs []slog.Attr) []slog.Attr {
	clone := make([]slog.Attr, len(attrs))
	for i, attr := range attrs {
		value := attr.Value
		switch value.Kind() {
		case slog.KindString:
			value = slog.StringValue(strings.Clone(value.String()))
		case slog.KindGroup:
			value = slog.GroupValue(cloneAttrs(value.Group())...)
		}
		clone[i] = slog.Attr{Key: strings.Clone(attr.Key), Value: value}
	}
	return clone
}

type logEvent struct {
	target func() slog.Handler
	record slog.Record
}

func (*logEvent) event() {}

// logWriter is the Observer that passes queued records to Config.Logger.
type logWriter struct {
	logger    *slog.Logger
	redaction *bridge.Redaction
}

func (w logWriter) Observe(e Event) {
	switch e := e.(type) {
	case *logEvent:
		ctx := context.Background()
		h := e.target()
		if h.Enabled(ctx, e.record.Level) {
			_ = h.Handle(ctx, w.redaction.Record(e.record)) // slog.Logger also ignores this error
		}
	case *DroppedEvent:
		w.logger.Warn("dropped log records because the handler was too slow", "count", e.Events)
	}
}
