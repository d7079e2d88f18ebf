// Package observe sets up the logs, metrics, health probes and dashboard of a member or client in
// one call:
//
//	handler := observe.Install(&cfg.Observers, observe.Options{})
//	go http.ListenAndServe(":8080", handler)
//	c, err := member.Open(ctx, cfg) // or coordinator.Connect
//
// It serves /livez, /readyz, /metrics and /dashboard/; see [Handler].
//
// To choose among the observers, use packages [logs], [metrics] and [dashboard] directly. Package
// tracing adds OpenTelemetry spans.
//
// # Access
//
// The dashboard shows keys, request IDs and the names of their holders, so by default it serves
// nobody. To admit callers, set Authorize in [Options.Dashboard], for example to
// [dashboard.LocalOnly]. It does not apply to the probes and metrics. Those contain no keys, unless
// [Options.Metrics], or NormalizeKey in [Options.Logs], labels the elections and jobs.
package observe

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/metrics"
)

// Options configures [Install]. The zero value is ready to use.
type Options struct {
	// Dashboard configures the dashboard. Unless its Authorize is set, the dashboard serves
	// nobody; see [dashboard.Options].
	Dashboard dashboard.Options

	// Logs configures the log of lock events.
	Logs logs.Options

	// Metrics configures the metrics, for example with [metrics.WithKeyLabel].
	Metrics []metrics.Option

	// Ready is the application's own condition of readiness. If it is not nil, /readyz calls it on
	// each request for which [coordinator.Coordinator.Ready] succeeds, and fails with its error.
	// It runs on the request's goroutine and with the request's context, possibly concurrently.
	// Anyone who can reach the handler sees the error's text. Ready has no effect on locks or on
	// /livez.
	//
	// Use it to stop the rollout of a release that cannot work, such as one with a wrong database
	// password. It should normally keep succeeding once it has succeeded. Otherwise an outage of
	// the database makes all pods unready at once.
	Ready func(context.Context) error

	// Registry is the application's own Prometheus registry, such as
	// [prometheus.DefaultRegisterer]. Install adds Palisade's metrics to it, and /metrics serves
	// it. If Registry is nil or is not a [prometheus.Gatherer], /metrics serves Palisade's metrics
	// and those of the Go runtime and the process.
	//
	// A registry accepts Palisade's metrics only once. To share it among several calls of Install,
	// give each its own label with [prometheus.WrapRegistererWith]. If registration fails, Install
	// logs the error to [slog.Default] and continues as if Registry were nil.
	Registry prometheus.Registerer
}

// A Handler serves the HTTP endpoints of one member or client:
//
//	/livez       200 or 503; see [coordinator.Coordinator.Live]
//	/readyz      200 or 503; see [coordinator.Coordinator.Ready] and [Options.Ready]
//	/metrics     Prometheus metrics
//	/dashboard/  the dashboard, to which / redirects
//
// Serve it before calling Open, which can take a while to verify a large data directory, and until
// Run or Shutdown has returned. Before Open or Connect has succeeded, and after the Coordinator has
// stopped, the process is live, but not ready. After a fatal error, it is not live either.
//
// Use [http.StripPrefix] to mount a Handler under a path. It is safe for concurrent use.
type Handler struct {
	metrics     *metrics.Metrics
	exporter    http.Handler
	dashboard   http.Handler
	ready       func(context.Context) error             // Options.Ready
	coordinator atomic.Pointer[coordinator.Coordinator] // nil until Open or Connect succeeds
}

// Install appends observers for logs, metrics and the dashboard to the Observers of a member.Config
// or [coordinator.ClientConfig], and returns their handler. Call it before Open or Connect, once
// for each Coordinator that runs at a time. If the configuration is used again, for example after
// Close, the handler reports on the new Coordinator. If observers is nil, Install logs an error to
// [slog.Default], and the handler never becomes ready.
//
// Lock events are logged to the configuration's Logger, or to [slog.Default] if that is nil.
// Install starts no goroutine, and uses Prometheus's default registry only if that is
// Options.Registry.
func Install(observers *[]coordinator.Observer, o Options) *Handler {
	m := metrics.New(o.Metrics...)
	d := dashboard.New(o.Dashboard)
	h := &Handler{
		metrics:   m,
		exporter:  promhttp.HandlerFor(register(m, o.Registry), promhttp.HandlerOpts{}),
		dashboard: http.StripPrefix(dashboardPath, d),
		ready:     o.Ready,
	}
	if observers == nil {
		slog.Error("observe.Install got a nil pointer, so its handler will never be ready; pass &cfg.Observers")
		return h
	}
	// Copies of a configuration share the slice's spare capacity.
	*observers = append(slices.Clip(*observers), m, d, &observer{handler: h, options: o.Logs})
	return h
}

// register implements Options.Registry. It returns what /metrics serves.
func register(m *metrics.Metrics, application prometheus.Registerer) prometheus.Gatherer {
	if registry, ok := application.(*prometheus.Registry); ok && registry == nil {
		application = nil // for example, an optional field of the application's own configuration
	}
	if application != nil {
		err := application.Register(m)
		if err != nil {
			slog.Error("cannot add Palisade's metrics to Options.Registry; to share a registry, use prometheus.WrapRegistererWith", "err", err)
		}
		if gatherer, ok := application.(prometheus.Gatherer); ok && err == nil {
			return gatherer
		}
	}
	own := prometheus.NewRegistry()
	own.MustRegister(m, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return own
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// h can be printed while it is in use.
func (h *Handler) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "observe.Handler") }

// RecordStale counts err in palisade_stale_writes_total if it reports a stale fencing token, and
// returns it unchanged. See [metrics.Metrics.RecordStale].
func (h *Handler) RecordStale(err error) error { return h.metrics.RecordStale(err) }

const dashboardPath = "/dashboard"

// ServeHTTP implements [http.Handler].
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !strings.HasPrefix(r.URL.Path, "/") { // the stripped prefix ended with a slash
		r = r.Clone(r.Context())
		r.URL.Path = "/" + r.URL.Path
		r.URL.RawPath = ""
	}
	c := h.coordinator.Load()
	switch path := r.URL.Path; {
	case path == "/livez" && c == nil:
		_, _ = io.WriteString(w, "ok\n")
	case path == "/livez":
		serveProbe(w, r, c.Live)
	case path == "/readyz" && c == nil:
		http.Error(w, "starting: Open or Connect has not returned yet", http.StatusServiceUnavailable)
	case path == "/readyz":
		serveProbe(w, r, func() error { return h.checkReady(r.Context(), c) })
	case path == "/metrics":
		h.exporter.ServeHTTP(w, r)
	case strings.HasPrefix(path, dashboardPath+"/"):
		h.dashboard.ServeHTTP(w, r)
	case path == "/", path == dashboardPath:
		// http.Redirect would make the location absolute, without the stripped prefix.
		w.Header().Set("Location", "dashboard/")
		w.WriteHeader(http.StatusFound)
	default:
		http.Error(w, "not found; try /livez, /readyz, /metrics or /dashboard/", http.StatusNotFound)
	}
}

// checkReady implements /readyz. Palisade's error comes first, because an application that waits
// for a lock cannot say why it gets none.
func (h *Handler) checkReady(ctx context.Context, c *coordinator.Coordinator) error {
	if err := c.Ready(); err != nil || h.ready == nil {
		return err
	}
	return h.ready(ctx)
}

// serveProbe responds to GET and HEAD with 200 if check returns nil, and otherwise with 503 and the
// error text.
func serveProbe(w http.ResponseWriter, r *http.Request, check func() error) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		w.Header().Set("Allow", "GET, HEAD")
		http.Error(w, "method not allowed", http.StatusMethodNotAllowed)
		return
	}
	if err := check(); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = io.WriteString(w, "ok\n")
}

// observer logs lock events, and gives the Coordinator to a Handler.
type observer struct {
	handler *Handler
	options logs.Options
	logs    atomic.Value // coordinator.Observer; set by SetLogger
}

var _ bridge.LoggerReceiver = (*observer)(nil)

// SetLogger implements bridge.LoggerReceiver.
func (o *observer) SetLogger(logger *slog.Logger) {
	o.logs.Store(logs.New(logger, o.options))
}

// Redaction implements bridge.RedactingObserver.
func (o *observer) Redaction() *bridge.Redaction {
	return logs.New(nil, o.options).(bridge.RedactingObserver).Redaction()
}

// Attach implements coordinator.StatusObserver.
func (o *observer) Attach(c *coordinator.Coordinator) { o.handler.coordinator.Store(c) }

// Observe implements coordinator.Observer.
func (o *observer) Observe(e coordinator.Event) {
	if log, ok := o.logs.Load().(coordinator.Observer); ok {
		log.Observe(e)
	}
}
