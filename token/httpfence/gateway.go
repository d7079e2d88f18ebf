package httpfence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/token"
)

// GatewayConfig configures a [Gateway].
type GatewayConfig struct {
	// Target is the http or https URL of the upstream service. Its path is prepended
	// to each request's path. The service must be reachable only through the
	// gateway. Required.
	Target *url.URL
	// Transport sends upstream requests. It must not retry writes, and Close does
	// not close its connections. If nil, the gateway creates its own transport,
	// which ignores proxy environment variables.
	Transport http.RoundTripper
	// Logger receives upstream errors after the resource is unlocked. If nil,
	// logging is disabled.
	Logger *slog.Logger
}

// Gateway is a guarded reverse proxy for a service that cannot check tokens
// itself. It is safe for concurrent use.
type Gateway struct {
	handler http.Handler
	logger  *slog.Logger
	close   func()
}

// NewGateway returns a gateway that checks requests with guard. The guard's
// [Config.HandlerTimeout] limits each upstream write. Invalid arguments return
// [token.ErrInvalid].
func NewGateway(guard *Guard, cfg GatewayConfig) (*Gateway, error) {
	return newGateway(guard, cfg, (*Guard).Wrap)
}

// NewGatewayStrict is like [NewGateway] but uses [Guard.WrapStrict].
func NewGatewayStrict(guard *Guard, cfg GatewayConfig) (*Gateway, error) {
	return newGateway(guard, cfg, (*Guard).WrapStrict)
}

func newGateway(guard *Guard, cfg GatewayConfig, wrap func(*Guard, http.Handler) http.Handler) (*Gateway, error) {
	var errs []error
	if guard == nil {
		errs = append(errs, fmt.Errorf("%w: guard is nil", token.ErrInvalid))
	}
	if err := checkTarget(cfg.Target); err != nil {
		errs = append(errs, fmt.Errorf("%w: GatewayConfig.Target %w", token.ErrInvalid, err))
	}
	if errs != nil {
		return nil, errors.Join(errs...)
	}
	gateway := &Gateway{close: func() {}}
	if cfg.Transport == nil {
		transport := newUpstreamTransport()
		cfg.Transport = transport
		gateway.close = transport.CloseIdleConnections
	}
	if cfg.Logger == nil {
		cfg.Logger = slog.New(slog.DiscardHandler)
	}
	target := *cfg.Target
	gateway.logger = cfg.Logger
	gateway.handler = wrap(guard, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var trace connTrace
		errorLog := log.New(r.Context().Value(errorLogKey{}).(*strings.Builder), "", 0)
		proxy := httputil.ReverseProxy{
			Rewrite:   func(r *httputil.ProxyRequest) { rewrite(r, &target) },
			Transport: cfg.Transport,
			ModifyResponse: func(resp *http.Response) error {
				drainAfterWrite(r.Context(), resp)
				return nil
			},
			ErrorLog: errorLog,
			ErrorHandler: func(w http.ResponseWriter, r *http.Request, err error) {
				errorLog.Print(err)
				upstreamError(w, r, err, trace.maybeSent())
			},
		}
		proxy.ServeHTTP(w, r.WithContext(httptrace.WithClientTrace(r.Context(), trace.hooks())))
	}))
	return gateway, nil
}

// ServeHTTP implements http.Handler.
func (g *Gateway) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method == http.MethodConnect {
		w.Header().Set("Allow", "") // a tunnel would bypass the guard
		kindInvalid.problem("CONNECT is not supported").ServeHTTP(w, r)
		return
	}
	// The proxy runs with the resource locked and the logger may block, so buffer
	// errors until the guard returns. Log them in a deferred call, because the proxy
	// panics on a truncated body.
	var errs strings.Builder
	defer func() {
		if errs.Len() > 0 {
			g.logger.Warn("upstream request failed", "method", r.Method, "path", r.URL.Path, "error", strings.TrimSpace(errs.String()))
		}
	}()
	g.handler.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), errorLogKey{}, &errs)))
}

// Close closes idle upstream connections. It does not interrupt active requests,
// so call it after the server has shut down.
func (g *Gateway) Close() error {
	g.close()
	return nil
}

func checkTarget(target *url.URL) error {
	switch {
	case target == nil:
		return errors.New("is nil")
	case target.Scheme != "http" && target.Scheme != "https":
		return fmt.Errorf("has scheme %q, want http or https", target.Scheme)
	case target.Host == "":
		return errors.New("has no host")
	case target.RawQuery != "" || target.Fragment != "" || target.User != nil:
		return errors.New("must not have a query, fragment or user")
	}
	return nil
}

// newUpstreamTransport returns a transport that uses no proxy, because a proxy
// might retry requests.
func newUpstreamTransport() *http.Transport {
	return &http.Transport{
		DialContext:         (&net.Dialer{Timeout: dialTimeout}).DialContext,
		TLSHandshakeTimeout: dialTimeout,
		MaxIdleConnsPerHost: maxIdleConnections,
		IdleConnTimeout:     idleTimeout,
		ForceAttemptHTTP2:   true,
		DisableCompression:  true, // forward responses unchanged
	}
}

const (
	dialTimeout        = 10 * time.Second
	idleTimeout        = 30 * time.Second
	maxIdleConnections = 32
)

// strippedHeaders are removed from upstream requests.
var strippedHeaders = []string{
	// net/http retries a request with one of these headers on a broken connection,
	// but the upstream service does not deduplicate.
	IdempotencyKeyHeader, "X-Idempotency-Key",
	// An upgraded connection would bypass the guard.
	"Upgrade", "Connection",
	// Some servers let these headers replace the method. The guard would pass a GET
	// without a token as a read, and the service would run it as a write.
	"X-Http-Method-Override", "X-Http-Method", "X-Method-Override",
	// Some servers let these headers replace the path, and thus the resource.
	"X-Original-Url", "X-Rewrite-Url",
	// rewrite sets these itself.
	"X-Forwarded-For", "X-Forwarded-Host", "X-Forwarded-Proto",
}

// rewrite builds the upstream request. It keeps Fencing-Token so that the service
// can also check it.
func rewrite(r *httputil.ProxyRequest, target *url.URL) {
	r.SetURL(target)
	for name := range r.Out.Header {
		if slices.Contains(strippedHeaders, foldName(name)) {
			delete(r.Out.Header, name)
		}
	}
	r.SetXForwarded()
}

// drainAfterWrite makes the proxy read the whole response to a write, even if it cannot forward it.
//
// A service may begin its response before it has finished writing. Suppose the client then
// disconnects, or stops reading. The proxy would return, and the guard would admit the next holder,
// whose write the old one could still overwrite.
func drainAfterWrite(ctx context.Context, resp *http.Response) {
	// The body of a 101 response is the connection itself, which the context does not limit.
	if isWrite(ctx) && resp.StatusCode != http.StatusSwitchingProtocols {
		resp.Body = drainingBody{resp.Body}
	}
}

// drainingBody is a response body whose Close first reads the rest. The request's context limits
// the time for that.
type drainingBody struct{ io.ReadCloser }

func (b drainingBody) Close() error {
	_, _ = io.Copy(io.Discard, b.ReadCloser)
	return b.ReadCloser.Close()
}

// isWrite reports whether ctx is that of a guarded write.
func isWrite(ctx context.Context) bool { return ctx.Value(outcomeKey{}) != nil }

// errorLogKey is the context key for a request's *strings.Builder of proxy errors.
type errorLogKey struct{}

// upstreamError responds to a failed upstream request. Once a connection has been
// made, the service may have received the write, so its outcome is unknown.
func upstreamError(w http.ResponseWriter, r *http.Request, err error, maybeSent bool) {
	switch {
	case !maybeSent:
		SetOutcome(r.Context(), OutcomeNotApplied)
		kindUnreachable.problem("connection failed").ServeHTTP(w, r)
		return
	case !isWrite(r.Context()):
		kindUnreachable.problem("no response from upstream").ServeHTTP(w, r)
		return
	}
	SetOutcome(r.Context(), OutcomeUnknown)
	p := kindUnknown.problem("no response from upstream")
	p.Status = http.StatusBadGateway
	if errors.Is(err, context.DeadlineExceeded) {
		p.Detail = "upstream request timed out"
		p.Status = http.StatusGatewayTimeout
	}
	p.ServeHTTP(w, r)
}
