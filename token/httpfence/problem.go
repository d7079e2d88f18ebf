package httpfence

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/token"
)

var (
	// ErrUnavailable reports that the guard is overloaded or that its store failed.
	// The request was not applied and may be retried.
	ErrUnavailable = errors.New("httpfence: unavailable")
	// ErrReused reports that an idempotency key was already used with a different
	// method, path, query or body. It wraps [token.ErrInvalid].
	ErrReused = fmt.Errorf("%w: idempotency key reused for a different request", token.ErrInvalid)
	// ErrResponseNotStored reports that the operation was already applied but its
	// response was too large to store. [Problem.Original] holds its status.
	ErrResponseNotStored = errors.New("httpfence: already applied, response not stored")
	// ErrNoGuard reports that a response has no valid Fencing-Token header, which
	// means that no guard checked the request.
	ErrNoGuard = errors.New("httpfence: response did not come from a guard")
)

// ProblemBase is the common prefix of all problem type URIs.
const ProblemBase = "https://github.com/palisade-go/palisade/blob/main/docs/fencing/http.md#"

// kind describes a problem type. Its name is part of the wire format.
type kind struct {
	name    string
	status  int
	title   string
	outcome Outcome
	err     error
	retry   bool // send Retry-After
}

var (
	kindInvalid = kind{"invalid-request", http.StatusBadRequest,
		"Invalid request", OutcomeNotApplied, token.ErrInvalid, false}
	kindMissingToken = kind{"missing-token", http.StatusPreconditionRequired,
		"Missing fencing token", OutcomeNotApplied, token.ErrInvalid, false}
	kindMissingKey = kind{"missing-idempotency-key", http.StatusBadRequest,
		"Missing idempotency key", OutcomeNotApplied, token.ErrInvalid, false}
	kindStale = kind{"stale-token", http.StatusPreconditionFailed,
		"Stale fencing token", OutcomeNotApplied, token.ErrStale, false}
	kindRejectedToken = kind{"rejected-token", http.StatusBadRequest,
		"Fencing token rejected", OutcomeNotApplied, token.ErrInvalid, false}
	kindReused = kind{"idempotency-key-reused", http.StatusUnprocessableEntity,
		"Idempotency key reused", OutcomeNotApplied, ErrReused, false}
	kindTooLarge = kind{"body-too-large", http.StatusRequestEntityTooLarge,
		"Request body too large", OutcomeNotApplied, token.ErrInvalid, false}
	kindSlow = kind{"body-too-slow", http.StatusRequestTimeout,
		"Request body timed out", OutcomeNotApplied, ErrUnavailable, false}
	kindBusy = kind{"busy", http.StatusServiceUnavailable,
		"Resource busy", OutcomeNotApplied, ErrUnavailable, true}
	kindStore = kind{"store-unavailable", http.StatusServiceUnavailable,
		"Fence store unavailable", OutcomeNotApplied, ErrUnavailable, true}
	kindUnknown = kind{"outcome-unknown", http.StatusConflict,
		"Outcome unknown", OutcomeUnknown, token.ErrUnknownOutcome, false}
	kindNotStored = kind{"response-not-stored", http.StatusConflict,
		"Response not stored", OutcomeApplied, ErrResponseNotStored, false}
)

var kinds = []kind{
	kindInvalid, kindMissingToken, kindMissingKey, kindStale, kindRejectedToken, kindReused, kindTooLarge, kindSlow,
	kindBusy, kindStore, kindUnknown, kindNotStored,
}

// Problem is an RFC 9457 problem document that a guard sends instead of the
// handler's response. As an error, it wraps a [*token.StaleError],
// [token.ErrInvalid], [token.ErrUnknownOutcome], [ErrUnavailable], [ErrReused] or
// [ErrResponseNotStored].
type Problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
	// Outcome describes whether the operation took effect.
	Outcome Outcome `json:"outcome"`
	// Resource is the name returned by Config.Resource.
	Resource string `json:"resource,omitempty"`
	// Given and Highest are set for a stale token, as in token.StaleError.
	Given   token.Token `json:"given,omitempty"`
	Highest token.Token `json:"highest,omitempty"`
	// Original is the status of a response that was too large to store.
	Original int `json:"original,omitempty"`

	kind kind
}

// problem returns a Problem of this kind. The detail is visible to the client.
func (k kind) problem(format string, args ...any) *Problem {
	return &Problem{
		Type: ProblemBase + k.name, Title: k.title, Status: k.status, Outcome: k.outcome,
		Detail: fmt.Sprintf(format, args...), kind: k,
	}
}

func staleProblem(stale *token.StaleError) *Problem {
	p := kindStale.problem("%v", stale)
	p.Resource = stale.Resource
	p.Given = stale.Given
	p.Highest = stale.Highest
	return p
}

// Error implements the error interface.
func (p *Problem) Error() string {
	text := fmt.Sprintf("httpfence: %s (%d, %s)", strings.ToLower(p.Title), p.Status, p.Outcome)
	if p.Detail != "" {
		text += ": " + p.Detail
	}
	return text
}

// Unwrap returns the error that corresponds to the problem type.
func (p *Problem) Unwrap() error {
	if p.kind.name == kindStale.name {
		return &token.StaleError{Resource: p.Resource, Given: p.Given, Highest: p.Highest}
	}
	return p.kind.err
}

const retryAfter = time.Second

// ServeHTTP writes the problem as an HTTP response.
func (p *Problem) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	body, err := json.Marshal(p)
	if err != nil { // only if the caller set an invalid token
		http.Error(w, "httpfence: cannot encode problem", http.StatusInternalServerError)
		return
	}
	h := w.Header()
	h.Set("Content-Type", problemMediaType)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	if p.kind.retry {
		h.Set("Retry-After", strconv.Itoa(int(retryAfter/time.Second)))
	}
	w.WriteHeader(p.Status)
	_, _ = w.Write(body)
}

// problemMediaType is the media type of RFC 9457.
const problemMediaType = "application/problem+json"

const maxProblemBytes = 64 << 10

// Error returns a [*Problem] if resp is a guard's problem document, and closes
// the body. For any other response it returns nil and leaves the body readable. A
// truncated or malformed problem document returns [token.ErrUnknownOutcome].
func Error(resp *http.Response) error {
	media, _, err := mime.ParseMediaType(resp.Header.Get("Content-Type"))
	if err != nil || media != problemMediaType || resp.StatusCode < 400 {
		return nil
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxProblemBytes+1))
	if err == nil && len(body) > maxProblemBytes {
		err = fmt.Errorf("problem document exceeds %d bytes", maxProblemBytes)
	}
	problem := &Problem{}
	foreign := false
	if err == nil {
		problem, foreign, err = decodeProblem(body)
	}
	if foreign && err == nil {
		// The problem is the application's own, so restore the body.
		resp.Body = &bufferedBody{Reader: strings.NewReader(string(body)), Closer: resp.Body}
		return nil
	}
	closeErr := resp.Body.Close()
	if err != nil {
		return fmt.Errorf("%w: status %d: %w", token.ErrUnknownOutcome, resp.StatusCode, errors.Join(err, closeErr))
	}
	problem.Status = resp.StatusCode // the status member is only advisory (RFC 9457)
	return problem
}

type bufferedBody struct {
	io.Reader
	io.Closer
}

// decodeProblem parses a problem document. It reports foreign if the type does
// not start with ProblemBase.
func decodeProblem(body []byte) (p *Problem, foreign bool, err error) {
	var head struct {
		Type string `json:"type"`
	}
	if err := json.Unmarshal(body, &head); err != nil {
		return nil, false, fmt.Errorf("problem document: %w", err)
	}
	name, ours := strings.CutPrefix(head.Type, ProblemBase)
	if !ours {
		return nil, true, nil
	}
	p = &Problem{}
	if err := json.Unmarshal(body, p); err != nil {
		return nil, false, fmt.Errorf("problem document: %w", err)
	}
	for _, k := range kinds {
		if k.name == name {
			p.kind = k
		}
	}
	switch {
	case p.kind.name == "":
		return nil, false, fmt.Errorf("unknown problem type %.64q", name)
	case name == kindStale.name && (!p.Given.Valid() || !p.Highest.Valid() || p.Given > p.Highest):
		return nil, false, fmt.Errorf("problem %s with given %s and highest %s", name, p.Given, p.Highest)
	}
	return p, false, nil
}

// ReceiptOf returns the receipt in the headers of a response for which [Error]
// returned nil. It does not read the body, so Value is nil. It returns
// [ErrNoGuard] if the response did not pass through a guard.
func ReceiptOf(resp *http.Response) (token.Receipt, error) {
	t, err := tokenOf(resp.Header)
	if err != nil {
		return token.Receipt{}, fmt.Errorf("%w: status %d: %w", ErrNoGuard, resp.StatusCode, err)
	}
	return token.Receipt{Token: t, Replayed: resp.Header.Get(ReplayedHeader) == "true"}, nil
}

// Outcome describes whether a request took effect.
type Outcome uint8

const (
	// OutcomeUnknown means that the request may have taken effect. Retries get an
	// outcome-unknown problem.
	OutcomeUnknown Outcome = iota
	// OutcomeNotApplied means that the request had no effect. A retry runs the
	// handler again.
	OutcomeNotApplied
	// OutcomeApplied means that the response is final, even if it is an error.
	// Retries get a replay.
	OutcomeApplied
)

// outcomeNames are part of the wire format.
var outcomeNames = [...]string{OutcomeUnknown: "unknown", OutcomeNotApplied: "not applied", OutcomeApplied: "applied"}

// String returns the name of the outcome.
func (o Outcome) String() string {
	if int(o) < len(outcomeNames) {
		return outcomeNames[o]
	}
	return fmt.Sprintf("Outcome(%d)", uint8(o))
}

// MarshalText encodes the outcome as its name.
func (o Outcome) MarshalText() ([]byte, error) { return []byte(o.String()), nil }

// UnmarshalText decodes a name. For forward compatibility, unrecognized names
// decode as [OutcomeUnknown].
func (o *Outcome) UnmarshalText(text []byte) error {
	*o = OutcomeUnknown
	for i, name := range outcomeNames {
		if string(text) == name {
			*o = Outcome(i)
		}
	}
	return nil
}

// SetOutcome lets a guarded handler report the outcome of its request, overriding
// [Config.Outcome]. The last call before the handler returns wins. It has no
// effect unless ctx belongs to a write with an idempotency key. It is safe for
// concurrent use.
func SetOutcome(ctx context.Context, outcome Outcome) {
	if m, ok := ctx.Value(outcomeKey{}).(*outcomeOverride); ok {
		m.set.Store(int32(outcome) + 1)
	}
}

type outcomeKey struct{}

// outcomeOverride holds the value passed to SetOutcome.
type outcomeOverride struct {
	set atomic.Int32 // the Outcome plus one, or zero if unset
}

func (m *outcomeOverride) get() (Outcome, bool) {
	v := m.set.Load()
	return Outcome(v - 1), v > 0
}
