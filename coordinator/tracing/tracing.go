// Package tracing records coordinator events as OpenTelemetry spans. It depends
// only on the OpenTelemetry API; the application supplies the SDK. It is a module of its own, so
// that Palisade raises OpenTelemetry only in the programs that import it.
//
//	cfg.Observers = append(cfg.Observers, tracing.New(otel.GetTracerProvider(), tracing.Options{}))
//
// # Spans
//
//	palisade.acquire       from an acquire call until it returns
//	palisade.hold          from the grant until release or loss
//	palisade.release       from a release until its confirmation
//	palisade.late_release  from a loss until the holder releases the lease
//
// Each span is a child of the span in the acquire's context, if any. Spans are created
// asynchronously after they end, so of that context the tracer sees only the span context and the
// baggage. A slow tracer loses spans but never delays lock operations.
//
// # Links
//
// The acquire span of a queued request or a failed TryAcquire links to the span
// of the oldest holder of each key, even on other nodes. For this purpose a 55-byte
// W3C traceparent is stored with each lease; see [coordinator.TracePropagator]. A
// link exists only if the holder's node has tracing enabled and the holder's
// context had a span. It has the holder's palisade.token and palisade.instance, and either
// palisade.node for a member or palisade.client for a client.
//
// # Attributes and status
//
//	palisade.key         first key
//	palisade.keys        number of keys, if more than one
//	palisade.mode        mode of the first key, unless exclusive
//	palisade.permits     permits requested from a semaphore
//	palisade.capacity    capacity of that semaphore
//	palisade.request     node-local request number
//	palisade.request_id  caller's request ID, if set
//	palisade.token       fencing token, as a decimal string
//	palisade.group       Raft group
//	palisade.ttl         TTL in seconds
//	palisade.queued      whether the acquire was queued
//	palisade.result      acquire result; "released" or "lost" for a hold
//	palisade.loss        reason for a loss
//
// Lease metadata is never recorded. Lost leases, late releases and failed
// acquires have status Error, unless they were caused by a locked key, the
// caller's timeout or cancellation, or Close.
package tracing

import (
	"context"
	"encoding/hex"
	"errors"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/baggage"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"

	"github.com/palisade-go/palisade/coordinator"
)

// scope is the instrumentation scope name.
const scope = "github.com/palisade-go/palisade/coordinator/tracing"

// Options configures the observer. The zero value is ready to use.
type Options struct {
	// NormalizeKey, if non-nil, maps each key to the value to record, for example
	// "order/4711" to "order/{id}". Error text is then omitted because it could
	// contain keys. Request IDs are recorded unchanged. NormalizeKey is called from
	// one goroutine per node.
	NormalizeKey func(key string) string
}

// An Observer creates spans. An observer that wraps it must embed it, or the spans lose their
// parents and links.
type Observer interface {
	coordinator.TracePropagator
	coordinator.ContextObserver
}

// New returns an observer that creates spans using provider, which must not be nil. It is
// stateless and may be shared by several nodes.
func New(provider trace.TracerProvider, o Options) Observer {
	return &observer{tracer: provider.Tracer(scope), options: o}
}

type observer struct {
	tracer  trace.Tracer
	options Options
}

// Trace implements coordinator.TracePropagator.
func (o *observer) Trace(ctx context.Context) string { return formatTraceparent(ctx) }

// CopyValues implements coordinator.ContextObserver. Samplers and span processors may read the
// baggage.
func (o *observer) CopyValues(dst, src context.Context) context.Context {
	dst = trace.ContextWithSpanContext(dst, trace.SpanContextFromContext(src))
	return baggage.ContextWithBaggage(dst, baggage.FromContext(src))
}

// Observe implements coordinator.Observer.
func (o *observer) Observe(e coordinator.Event) {
	switch e := e.(type) {
	case *coordinator.StateEvent:
		o.stateChanged(e)
	case *coordinator.LateReleaseEvent:
		errorText := "lease released after loss"
		if e.Loss == coordinator.LossClosed { // expected during shutdown
			errorText = ""
		}
		o.span("palisade.late_release", &e.RequestMeta, e.At, e.After, spanDetails{errorText: errorText, attributes: []attribute.KeyValue{lossAttr(e.Loss)}})
	}
}

func (o *observer) stateChanged(e *coordinator.StateEvent) {
	switch e.To {
	case coordinator.StateActive, coordinator.StateFailed:
		o.span("palisade.acquire", &e.RequestMeta, e.At, e.Duration, spanDetails{
			errorText: o.errorStatus(e), links: holderLinks(e),
			attributes: []attribute.KeyValue{resultAttr(e.Result.String()), attribute.Bool("palisade.queued", e.From == coordinator.StateQueued)},
		})
	case coordinator.StateReleasing:
		o.span("palisade.hold", &e.RequestMeta, e.At, e.Duration, spanDetails{attributes: []attribute.KeyValue{resultAttr("released")}})
	case coordinator.StateLost:
		o.span("palisade.hold", &e.RequestMeta, e.At, e.Duration, spanDetails{
			errorText: o.errorStatus(e), attributes: []attribute.KeyValue{resultAttr("lost"), lossAttr(e.Loss)},
		})
	case coordinator.StateReleased:
		o.span("palisade.release", &e.RequestMeta, e.At, e.Duration, spanDetails{})
	}
}

func resultAttr(result string) attribute.KeyValue { return attribute.String("palisade.result", result) }

func lossAttr(reason coordinator.LossReason) attribute.KeyValue {
	return attribute.String("palisade.loss", reason.String())
}

// errorStatus returns the span's error description, or "" if the event is not an
// error.
func (o *observer) errorStatus(e *coordinator.StateEvent) string {
	var status string
	switch e.To {
	case coordinator.StateLost:
		if e.Loss == coordinator.LossClosed {
			return ""
		}
		status = "lost: " + e.Loss.String()
	case coordinator.StateFailed:
		switch e.Result {
		case coordinator.ResultLocked, coordinator.ResultTimeout, coordinator.ResultCanceled, coordinator.ResultClosed:
			return ""
		}
		status = "failed: " + e.Result.String()
	default:
		return ""
	}
	if e.Err != nil && o.options.NormalizeKey == nil {
		return validUTF8(e.Err.Error())
	}
	return status
}

// holderLinks returns links to the holders that blocked a request.
func holderLinks(e *coordinator.StateEvent) (links []trace.Link) {
	holders := e.BlockedBy
	if locked, ok := errors.AsType[*coordinator.LockedError](e.Err); ok && e.Result != coordinator.ResultTimeout {
		holders = locked.Holders
	}
	for _, h := range holders {
		if c, ok := parseTraceparent(h.Trace); ok {
			links = append(links, trace.Link{SpanContext: c, Attributes: holderAttrs(h)})
		}
	}
	return links
}

func holderAttrs(h coordinator.Holder) []attribute.KeyValue {
	token := attribute.String("palisade.token", h.Token.String())
	if h.Client == "" {
		return []attribute.KeyValue{token, attribute.Int64("palisade.node", int64(h.Node)), attribute.String("palisade.instance", h.Instance)}
	}
	return []attribute.KeyValue{token, attribute.String("palisade.client", h.Client), attribute.String("palisade.instance", h.Instance)}
}

// spanDetails holds the parts of a span that depend on the event type.
type spanDetails struct {
	errorText  string // empty if the span is not an error
	links      []trace.Link
	attributes []attribute.KeyValue
}

// span records a span that has already ended.
func (o *observer) span(name string, s *coordinator.RequestMeta, end time.Time, duration time.Duration, details spanDetails) {
	_, span := o.tracer.Start(s.Values, name,
		trace.WithTimestamp(end.Add(-duration)), trace.WithLinks(details.links...), trace.WithAttributes(details.attributes...))
	if span.IsRecording() {
		span.SetAttributes(o.requestAttrs(s)...)
	}
	if details.errorText != "" {
		span.SetStatus(codes.Error, details.errorText)
	}
	span.End(trace.WithTimestamp(end))
}

// validUTF8 replaces invalid bytes. Exporters reject a whole batch of spans if
// one string is not valid UTF-8.
func validUTF8(text string) string { return strings.ToValidUTF8(text, "\uFFFD") }

func (o *observer) requestAttrs(s *coordinator.RequestMeta) []attribute.KeyValue {
	key := s.Keys[0]
	if o.options.NormalizeKey != nil {
		key = o.options.NormalizeKey(key)
	}
	attributes := []attribute.KeyValue{
		attribute.String("palisade.key", validUTF8(key)),
		attribute.Int64("palisade.request", int64(s.Request)),
		attribute.Int("palisade.group", s.Group),
		attribute.Float64("palisade.ttl", s.TTL.Seconds()),
	}
	if len(s.Keys) > 1 {
		attributes = append(attributes, attribute.Int("palisade.keys", len(s.Keys)))
	}
	if s.Access.Mode != coordinator.ModeExclusive {
		attributes = append(attributes, attribute.String("palisade.mode", s.Access.Mode.String()))
	}
	if s.Access.Mode == coordinator.ModeSemaphore {
		attributes = append(attributes, attribute.Int("palisade.permits", s.Access.Permits), attribute.Int("palisade.capacity", s.Access.Capacity))
	}
	if s.RequestID != "" {
		attributes = append(attributes, attribute.String("palisade.request_id", validUTF8(s.RequestID)))
	}
	if s.Token != 0 {
		attributes = append(attributes, attribute.String("palisade.token", s.Token.String()))
	}
	return attributes
}

// formatTraceparent encodes the span in ctx as specified by
// https://www.w3.org/TR/trace-context-1/#traceparent-header. It returns "" if ctx
// has no span.
func formatTraceparent(ctx context.Context) string {
	c := trace.SpanContextFromContext(ctx)
	if !c.IsValid() {
		return ""
	}
	return "00-" + c.TraceID().String() + "-" + c.SpanID().String() + "-" + c.TraceFlags().String()
}

// parseTraceparent decodes a version 00 traceparent and reports whether it is
// valid.
func parseTraceparent(s string) (trace.SpanContext, bool) {
	parts := strings.Split(s, "-")
	if len(parts) != 4 || parts[0] != "00" {
		return trace.SpanContext{}, false
	}
	id, idErr := trace.TraceIDFromHex(parts[1])
	span, spanErr := trace.SpanIDFromHex(parts[2])
	flags, flagsErr := hex.DecodeString(parts[3])
	if idErr != nil || spanErr != nil || flagsErr != nil || len(flags) != 1 {
		return trace.SpanContext{}, false
	}
	c := trace.NewSpanContext(trace.SpanContextConfig{
		TraceID: id, SpanID: span, TraceFlags: trace.TraceFlags(flags[0]), Remote: true,
	})
	return c, c.IsValid()
}
