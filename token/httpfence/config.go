package httpfence

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"slices"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Defaults of Config.
const (
	DefaultMaxRequestBytes  = 1 << 20
	DefaultMaxResponseBytes = 64 << 10
	DefaultMaxRequests      = 256
	DefaultMaxWaiters       = 32
	DefaultBodyTimeout      = 30 * time.Second
	DefaultWaitTimeout      = 30 * time.Second
	DefaultHandlerTimeout   = time.Minute
)

// Limits of Config.
const (
	// RequestBytesLimit is the greatest Config.RequestBytesMax.
	RequestBytesLimit = 64 << 20
	// ResponseBytesLimit is the greatest Config.AnswerBytesMax.
	ResponseBytesLimit = 16 << 20
)

// Config says how a Guard works. Resource is required. The zero value of any
// other field is its default, and there is no other magic value.
type Config struct {
	// Resource names what a request would write: the name that belongs to one
	// lock key, for ever. Two requests that can write the same thing must get
	// the same name; ByPath makes such a function for paths. It is called before
	// the body is read, and must not read it. An error, or a name that
	// token.Write.Check refuses, refuses the request: a path that needs no guard
	// is to be routed around it. Required.
	Resource func(*http.Request) (string, error)
	// Safe says that a request writes nothing. Such a request passes, unless it
	// has a token, which is accepted then before the request passes. Give one of
	// your own if something is written by GET. Default: GET, HEAD, OPTIONS and
	// TRACE are safe.
	Safe func(*http.Request) bool
	// Idempotent says that running a request twice is as good as once, as a PUT
	// of a whole document. An operation that was begun and whose end is not
	// known is then run again, if its token is not stale; otherwise it is
	// answered with "outcome-unknown". Default: no request is.
	Idempotent func(*http.Request) bool
	// Outcome says what an answer of the handler means for its operation, where
	// the handler has not called Mark. Give one if some answer says for sure
	// that nothing was done and that the same operation may be tried again, as
	// 429 of a service that counts requests first. Default: all answers are
	// Applied, failures too: they are kept and given again.
	Outcome func(status int, header http.Header) Outcome
	// RequireIdempotencyKey refuses writes without an operation id. Default: they
	// are run, and nothing can be told about them later.
	RequireIdempotencyKey bool
	// OnStale is told of each request that is refused because a later owner has been
	// at its resource: for a metric, say, as the answer goes to the client alone. It
	// is called with the resource's turn held, so it must not block, and concurrently
	// for several resources. Default: nobody is told.
	OnStale func(*token.StaleError)
	// Logger takes the causes of failures of the store, which clients are not
	// told. Default: nothing is logged.
	Logger *slog.Logger

	// MaxRequestBytes is the length of the longest body. Bodies are held in
	// memory, RequestsMax of them at most. To RequestBytesLimit. Default: 1 MiB.
	MaxRequestBytes int64
	// MaxResponseBytes is the length of the longest answer of an operation, body
	// and header fields, that is kept. A longer one is passed on, and a replay
	// says "answer-not-kept". It is paid in the store for each operation
	// remembered. To AnswerBytesLimit. Default: 64 KiB.
	MaxResponseBytes int
	// MaxRequests is how many guarded requests may be inside at a time. With so
	// many, others get 503 at once. Default: 256.
	MaxRequests int
	// MaxWaiters is how many requests may wait for one resource. With so many,
	// others get 503 at once. Default: 32.
	MaxWaiters int
	// BodyTimeout is how long a client may take to send its body. Default: 30 s.
	BodyTimeout time.Duration
	// WaitTimeout is how long a request may wait for its turn before it gets
	// 503. Default: 30 s.
	WaitTimeout time.Duration
	// HandlerTimeout is how long a handler may run before its context ends. It
	// is the only thing that ends it: the client's leaving does not. A handler
	// that goes on all the same keeps its turn. Default: 1 minute.
	HandlerTimeout time.Duration
}

func (c Config) withDefaults() Config {
	if c.Safe == nil {
		c.Safe = safeMethod
	}
	if c.Idempotent == nil {
		c.Idempotent = func(*http.Request) bool { return false }
	}
	if c.Outcome == nil {
		c.Outcome = func(int, http.Header) Outcome { return OutcomeApplied }
	}
	if c.OnStale == nil {
		c.OnStale = func(*token.StaleError) {}
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.NewTextHandler(io.Discard, nil))
	}
	def(&c.MaxRequestBytes, DefaultMaxRequestBytes)
	def(&c.MaxResponseBytes, DefaultMaxResponseBytes)
	def(&c.MaxRequests, DefaultMaxRequests)
	def(&c.MaxWaiters, DefaultMaxWaiters)
	def(&c.BodyTimeout, DefaultBodyTimeout)
	def(&c.WaitTimeout, DefaultWaitTimeout)
	def(&c.HandlerTimeout, DefaultHandlerTimeout)
	return c
}

func def[T comparable](field *T, value T) {
	var zero T
	if *field == zero {
		*field = value
	}
}

// safeMethods are the safe methods of RFC 9110. Methods are case-sensitive, and
// one that is not known is guarded.
var safeMethods = []string{http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodTrace}

func safeMethod(r *http.Request) bool { return slices.Contains(safeMethods, r.Method) }

// check reports every problem at once, by field.
func (c Config) check() error {
	var problems []error
	report := func(format string, args ...any) {
		problems = append(problems, fmt.Errorf("%w: Config."+format, append([]any{token.ErrInvalid}, args...)...))
	}
	if c.Resource == nil {
		report("Resource is nil")
	}
	if c.MaxRequestBytes < 0 || c.MaxRequestBytes > RequestBytesLimit {
		report("RequestBytesMax is %d, not 0 to %d", c.MaxRequestBytes, RequestBytesLimit)
	}
	if c.MaxResponseBytes < 0 || c.MaxResponseBytes > ResponseBytesLimit {
		report("AnswerBytesMax is %d, not 0 to %d", c.MaxResponseBytes, ResponseBytesLimit)
	}
	for _, f := range []struct {
		name  string
		value int
	}{{"RequestsMax", c.MaxRequests}, {"WaitersMax", c.MaxWaiters}} {
		if f.value < 0 {
			report("%s is %d, below 0", f.name, f.value)
		}
	}
	for _, f := range []struct {
		name  string
		value time.Duration
	}{{"BodyTimeMax", c.BodyTimeout}, {"WaitTimeMax", c.WaitTimeout}, {"HandlerTimeMax", c.HandlerTimeout}} {
		if f.value < 0 {
			report("%s is %v, below 0", f.name, f.value)
		}
	}
	return errors.Join(problems...)
}
