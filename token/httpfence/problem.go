package httpfence

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/internal/guard"
	"github.com/palisade-go/palisade/token"
)

var (
	// ErrUnavailable reports that the guard is overloaded or that its store failed.
	// A call that fails because its context was canceled returns that error instead.
	// The request was not applied and may be retried.
	ErrUnavailable = guard.NewNotApplied("httpfence: unavailable")
	// ErrNoGuard reports that a response lacks the Fencing-Token header with which a guard
	// confirms that it has checked the request, or that a cache has answered a read with the
	// response to an earlier one. A guard also omits that header from a 2xx response if the
	// handler has panicked, or if ginfence has seen it fail.
	ErrNoGuard = errors.New("httpfence: response did not come from a guard, or its handler has failed")
)

// ProblemBase is the common prefix of all problem type URIs.
const ProblemBase = "https://github.com/palisade-go/palisade/blob/main/docs/fencing/http.md#"

// kind describes a problem type. Its name is part of the wire format.
type kind struct {
	name   string
	status int
	title  string
	err    error
	retry  bool // send Retry-After
}

var (
	kindInvalid = kind{"invalid-request", http.StatusBadRequest,
		"Invalid request", token.ErrInvalid, false}
	kindMissingToken = kind{"missing-token", http.StatusPreconditionRequired,
		"Missing fencing token", token.ErrInvalid, false}
	kindStale = kind{"stale-token", http.StatusPreconditionFailed,
		"Stale fencing token", token.ErrStale, false}
	kindRejectedToken = kind{"rejected-token", http.StatusBadRequest,
		"Fencing token rejected", token.ErrInvalid, false}
	kindTooLarge = kind{"body-too-large", http.StatusRequestEntityTooLarge,
		"Request body too large", token.ErrInvalid, false}
	kindSlow = kind{"body-too-slow", http.StatusRequestTimeout,
		"Request body timed out", ErrUnavailable, false}
	kindBusy = kind{"busy", http.StatusServiceUnavailable,
		"Resource busy", ErrUnavailable, true}
	kindStore = kind{"store-unavailable", http.StatusServiceUnavailable,
		"Fence store unavailable", ErrUnavailable, true}
)

var kinds = []kind{kindInvalid, kindMissingToken, kindStale, kindRejectedToken, kindTooLarge, kindSlow, kindBusy, kindStore}

// Problem is an RFC 9457 problem document that a guard sends instead of the
// handler's response. The handler has not run. As an error, it wraps a [*token.StaleError],
// [token.ErrInvalid] or [ErrUnavailable].
type Problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail,omitempty"`
	// Resource is the name returned by Config.Resource.
	Resource string `json:"resource,omitempty"`
	// Given, Highest and Pruned are set for a stale token, as in token.StaleError.
	Given   token.Token `json:"given,omitempty"`
	Highest token.Token `json:"highest,omitempty"`
	Pruned  bool        `json:"pruned,omitempty"`

	kind kind
}

// problem returns a Problem of this kind. The detail is visible to the client.
func (k kind) problem(format string, args ...any) *Problem {
	return &Problem{
		Type: ProblemBase + k.name, Title: k.title, Status: k.status,
		Detail: fmt.Sprintf(format, args...), kind: k,
	}
}

func staleProblem(stale *token.StaleError) *Problem {
	p := kindStale.problem("%v", stale)
	p.Resource = stale.Resource
	p.Given = stale.Given
	p.Highest = stale.Highest
	p.Pruned = stale.Pruned
	return p
}

// Error implements the error interface.
func (p *Problem) Error() string {
	text := fmt.Sprintf("httpfence: %s (%d)", strings.ToLower(p.Title), p.Status)
	if p.Detail != "" {
		text += ": " + p.Detail
	}
	return text
}

// Unwrap returns the error that corresponds to the problem type.
func (p *Problem) Unwrap() error {
	if p.kind.name == kindStale.name {
		return &token.StaleError{Resource: p.Resource, Given: p.Given, Highest: p.Highest, Pruned: p.Pruned}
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

// Error returns a [*Problem] if resp is a guard's problem document, and closes the body. For any
// other response it returns nil and leaves the body readable. A truncated or malformed problem
// document returns [token.ErrUnknownOutcome]. So does every rejection of a HEAD request, whose
// response has no body: use resp.StatusCode for those.
//
// A nil result does not mean that the request has succeeded, so check resp.StatusCode too.
func Error(resp *http.Response) error {
	if !isProblem(resp) {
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
		return guard.UnknownOutcome(fmt.Errorf("status %d: %w", resp.StatusCode, errors.Join(err, closeErr)))
	}
	problem.Status = resp.StatusCode // the status member is only advisory (RFC 9457)
	return problem
}

// isProblem reports whether resp is a problem document, of a guard or of anyone else.
func isProblem(resp *http.Response) bool {
	media, _, err := mime.ParseMediaType(resp.Header.Get("Content-Type"))
	return err == nil && media == problemMediaType && resp.StatusCode >= http.StatusBadRequest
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
	case name == kindStale.name && (!p.Given.Valid() || !p.Highest.Valid() || p.Given >= p.Highest):
		return nil, false, fmt.Errorf("problem %s with given %s and highest %s", name, p.Given, p.Highest)
	}
	return p, false, nil
}

// TokenOf returns the token with which a guard has accepted a request, given a response for which
// [Error] returned nil. It returns [ErrNoGuard] if the response did not pass through a guard.
func TokenOf(resp *http.Response) (token.Token, error) {
	t, err := tokenOf(resp.Header)
	if err != nil {
		return 0, fmt.Errorf("%w: status %d: %w", ErrNoGuard, resp.StatusCode, err)
	}
	return t, nil
}
