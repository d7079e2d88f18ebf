package httpfence

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/palisade-go/palisade/token"
)

// Header names used by the protocol.
const (
	// TokenHeader carries the lease's token in a request. In a response, it carries
	// the token that the guard has accepted, even if the status is an error.
	TokenHeader = "Fencing-Token"
	// SharedHeader is "true" in a request whose token belongs to a shared lease.
	SharedHeader = "Fencing-Shared"
	// NonceHeader carries an optional value that is unique to one read. The guard returns it with
	// the token, so a response with another value has come from a cache.
	NonceHeader = "Fencing-Nonce"
)

var errNoToken = errors.New("no " + TokenHeader + " header")

// tokenOf parses the token header. It rejects repeated headers, because
// intermediaries may disagree on which one counts.
func tokenOf(h http.Header) (token.Token, error) {
	values := h.Values(TokenHeader)
	switch len(values) {
	case 0:
		return 0, errNoToken
	case 1:
		t, err := token.Parse(values[0])
		if err != nil {
			return 0, fmt.Errorf("%s: %w", TokenHeader, err)
		}
		return t, nil
	}
	return 0, fmt.Errorf("%w: %d %s headers", token.ErrInvalid, len(values), TokenHeader)
}

// ByPath returns a [Config.Resource] function that names a resource by the first
// path segment after prefix. With the prefix "/documents/", both /documents/7 and
// /documents/7/title name "/documents/7", while /documents/ and /accounts/7 are
// rejected. The prefix must begin and end with a slash, or ByPath returns
// [token.ErrInvalid].
//
// A resource with two names would have two fences. The function therefore rejects
// paths that servers normalize differently: those with empty, "." or ".."
// segments, encoded slashes or percent signs, backslashes, semicolons, control
// characters or invalid UTF-8.
//
// Names are compared byte by byte, so /documents/07 and /documents/7 have separate fences. Write
// your own function if the service parses the segment as a number, ignores case, normalizes
// Unicode, or selects resources by host or query.
func ByPath(prefix string) (func(*http.Request) (string, error), error) {
	if len(prefix) == 0 || prefix[0] != '/' || prefix[len(prefix)-1] != '/' {
		return nil, fmt.Errorf("%w: prefix %q must begin and end with a slash", token.ErrInvalid, prefix)
	}
	if err := checkPath(prefix); err != nil {
		return nil, fmt.Errorf("%w: prefix %q %w", token.ErrInvalid, prefix, err)
	}
	prefix = strings.Clone(prefix)
	return func(r *http.Request) (string, error) {
		escaped := strings.ToLower(r.URL.EscapedPath())
		if strings.Contains(escaped, "%2f") {
			return "", fmt.Errorf("%w: path %.64q has an encoded slash", token.ErrInvalid, escaped)
		}
		path := r.URL.Path
		if err := checkPath(path); err != nil {
			return "", fmt.Errorf("%w: path %.64q %w", token.ErrInvalid, path, err)
		}
		rest, under := strings.CutPrefix(path, prefix)
		segment, _, _ := strings.Cut(rest, "/")
		if !under || segment == "" {
			return "", fmt.Errorf("%w: path %.64q names no resource under %s", token.ErrInvalid, path, prefix)
		}
		return prefix + segment, nil
	}, nil
}

// checkPath rejects paths that servers interpret differently.
func checkPath(path string) error {
	segments := strings.Split(path, "/")
	if segments[0] != "" {
		return errors.New("does not begin with a slash")
	}
	for i, segment := range segments[1:] {
		last := i == len(segments)-2
		switch {
		case segment == "" && !last:
			return errors.New("has an empty segment")
		case segment == "." || segment == "..":
			return fmt.Errorf("has a segment %q", segment)
		}
	}
	if !utf8.ValidString(path) {
		return errors.New("is not UTF-8")
	}
	if i := strings.IndexFunc(path, ambiguous); i >= 0 {
		return fmt.Errorf("contains byte 0x%02x", path[i])
	}
	return nil
}

// ambiguous reports whether r is special to some servers. Windows treats a
// backslash as a slash, Java servlets end a segment at a semicolon, and a percent
// sign may be decoded twice.
func ambiguous(r rune) bool { return strings.ContainsRune(`\;%`, r) || unicode.IsControl(r) }
