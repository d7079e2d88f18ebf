package objectfence

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/palisade-go/palisade/token"
)

// HTTPStore is a [Store] that uses GET, and PUT with If-Match or If-None-Match.
// Use [Probe] to verify that the server honors these headers.
type HTTPStore struct {
	client *http.Client
	base   *url.URL
}

// NewHTTPStore returns a store whose objects are at base/name. The client
// supplies authentication and timeouts, and is not modified. It returns
// [token.ErrInvalid] if client is nil or base is not an absolute http or https
// URL without a query or fragment.
func NewHTTPStore(client *http.Client, base string) (*HTTPStore, error) {
	if client == nil {
		return nil, fmt.Errorf("%w: client is nil", token.ErrInvalid)
	}
	parsed, err := url.Parse(base)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", token.ErrInvalid, err)
	}
	isHTTP := parsed.Scheme == "http" || parsed.Scheme == "https"
	if !isHTTP || parsed.Host == "" || parsed.RawQuery != "" || parsed.Fragment != "" {
		return nil, fmt.Errorf("%w: %s must be an http or https URL without query or fragment", token.ErrInvalid, parsed.Redacted())
	}
	clone := *client
	// A redirect can turn a PUT into a GET, whose success would look like a write.
	clone.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &HTTPStore{client: &clone, base: parsed}, nil
}

// StatusError reports an unexpected HTTP status.
type StatusError struct {
	Method string
	Name   Name
	Status int
}

// Error implements the error interface.
func (e *StatusError) Error() string {
	return fmt.Sprintf("objectfence: %s %s: status %d %s", e.Method, e.Name, e.Status, http.StatusText(e.Status))
}

// Unwrap returns [ErrRejected] for a 4xx status other than 408, and nil
// otherwise. A proxy may send 408 after it has forwarded the request.
func (e *StatusError) Unwrap() error {
	if e.Status >= 400 && e.Status < 500 && e.Status != http.StatusRequestTimeout {
		return ErrRejected
	}
	return nil
}

// Get implements [Store] with one request. It may also return [ErrETag] or a
// [*StatusError].
func (s *HTTPStore) Get(ctx context.Context, name Name) (Object, error) {
	response, err := s.do(ctx, http.MethodGet, name, nil, nil)
	if err != nil {
		return Object{}, err
	}
	defer response.Body.Close()
	switch response.StatusCode {
	case http.StatusOK:
	case http.StatusNotFound:
		drain(response.Body)
		return Object{}, fmt.Errorf("%w: %s", ErrNotFound, name)
	default:
		drain(response.Body)
		return Object{}, &StatusError{Method: http.MethodGet, Name: name, Status: response.StatusCode}
	}
	etag, err := etagOf(response)
	if err != nil {
		return Object{}, fmt.Errorf("GET %s: %w", name, err)
	}
	if response.ContentLength < 0 && len(response.TransferEncoding) == 0 && response.ProtoMajor < 2 {
		// Without a length, a truncated body would look complete.
		return Object{}, fmt.Errorf("objectfence: GET %s: response has unknown length", name)
	}
	body, err := io.ReadAll(io.LimitReader(response.Body, MaxObjectBytes+1))
	if err != nil {
		return Object{}, fmt.Errorf("objectfence: GET %s: %w", name, err)
	}
	if len(body) > MaxObjectBytes {
		return Object{}, fmt.Errorf("%w: GET %s: more than %d bytes", ErrTooLarge, name, MaxObjectBytes)
	}
	return Object{Body: body, ETag: etag}, nil
}

// PutIf implements [Store] with one request, which it never retries. It may also
// return a [*StatusError].
func (s *HTTPStore) PutIf(ctx context.Context, name Name, body []byte, match ETag) (ETag, error) {
	if len(body) > MaxObjectBytes {
		return Absent, fmt.Errorf("%w: %d bytes exceeds the limit of %d", ErrTooLarge, len(body), MaxObjectBytes)
	}
	condition := http.Header{}
	if match == Absent {
		condition.Set("If-None-Match", "*")
	} else {
		if err := checkETag(match); err != nil {
			return Absent, fmt.Errorf("%w: %w", token.ErrInvalid, err)
		}
		condition.Set("If-Match", string(match))
	}
	response, err := s.do(ctx, http.MethodPut, name, body, condition)
	if err != nil {
		return Absent, err
	}
	defer response.Body.Close()
	drain(response.Body)
	switch response.StatusCode {
	case http.StatusOK, http.StatusCreated, http.StatusNoContent:
		etag, err := etagOf(response)
		if err != nil {
			return Absent, nil // the PUT still succeeded
		}
		return etag, nil
	case http.StatusPreconditionFailed, http.StatusConflict:
		return Absent, fmt.Errorf("%w: %s", ErrPreconditionFailed, name)
	case http.StatusNotFound:
		if match != Absent { // some servers return 404 instead of 412
			return Absent, fmt.Errorf("%w: %s does not exist", ErrPreconditionFailed, name)
		}
	}
	return Absent, &StatusError{Method: http.MethodPut, Name: name, Status: response.StatusCode}
}

func (s *HTTPStore) do(
	ctx context.Context, method string, name Name, body []byte, header http.Header,
) (*http.Response, error) {
	if err := name.Validate(); err != nil {
		return nil, err
	}
	var reader io.Reader
	if method == http.MethodPut {
		reader = bytes.NewReader(body)
	}
	request, err := http.NewRequestWithContext(ctx, method, s.base.JoinPath(string(name)).String(), reader)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", token.ErrInvalid, err)
	}
	if header != nil {
		request.Header = header
	}
	// Compression changes the ETag.
	request.Header.Set("Accept-Encoding", "identity")
	request.Header.Set("Cache-Control", "no-cache")
	response, err := s.client.Do(request)
	if err != nil {
		return nil, fmt.Errorf("objectfence: %w", err)
	}
	return response, nil
}

func etagOf(response *http.Response) (ETag, error) {
	values := response.Header.Values("Etag")
	if len(values) > 1 {
		return Absent, fmt.Errorf("%w: %d ETag headers", ErrETag, len(values))
	}
	etag := ETag(response.Header.Get("Etag"))
	return etag, checkETag(etag)
}

// drain discards the body so that the connection can be reused.
func drain(body io.Reader) {
	const maxBytes = 64 << 10
	_, _ = io.CopyN(io.Discard, body, maxBytes)
}

const maxETagBytes = 1024

// checkETag requires a strong ETag (RFC 9110, section 8.8.3). A weak ETag can
// match different content, so it is unsafe for compare-and-swap.
func checkETag(etag ETag) error {
	s := string(etag)
	switch {
	case s == "":
		return fmt.Errorf("%w: header missing", ErrETag)
	case len(s) > maxETagBytes:
		return fmt.Errorf("%w: %.64q... is longer than %d bytes", ErrETag, s, maxETagBytes)
	case strings.HasPrefix(s, "W/"):
		return fmt.Errorf("%w: %.64q is weak", ErrETag, s)
	case len(s) < 2 || s[0] != '"' || s[len(s)-1] != '"':
		return fmt.Errorf("%w: %.64q is not quoted", ErrETag, s)
	}
	for _, c := range []byte(s[1 : len(s)-1]) {
		if c <= ' ' || c == '"' || c == 0x7f {
			return fmt.Errorf("%w: %.64q contains %q", ErrETag, s, c)
		}
	}
	return nil
}
