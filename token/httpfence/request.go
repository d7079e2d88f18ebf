package httpfence

import (
	"crypto/sha256"
	"encoding/binary"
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
	// the token with which the request was applied.
	TokenHeader = "Fencing-Token"
	// SharedHeader is "true" in a request whose token belongs to a shared lease.
	SharedHeader = "Fencing-Shared"
	// IdempotencyKeyHeader carries a request's idempotency key.
	IdempotencyKeyHeader = "Idempotency-Key"
	// ReplayedHeader is "true" in a replayed response.
	ReplayedHeader = "Idempotent-Replayed"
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

// keyOf parses the idempotency key header. It returns "" if there is none.
func keyOf(h http.Header) (token.IdempotencyKey, error) {
	values := h.Values(IdempotencyKeyHeader)
	switch len(values) {
	case 0:
		return "", nil
	case 1:
		key, err := parseKey(values[0])
		if err != nil {
			return "", fmt.Errorf("%s: %w", IdempotencyKeyHeader, err)
		}
		return key, nil
	}
	return "", fmt.Errorf("%w: %d %s headers", token.ErrInvalid, len(values), IdempotencyKeyHeader)
}

// maxEncodedKeyBytes is the length of the longest key as a fully percent-encoded
// display string.
const maxEncodedKeyBytes = 3*token.MaxIdempotencyKeyBytes + 3

// parseKey decodes a non-empty key. The caller validates the result.
func parseKey(text string) (token.IdempotencyKey, error) {
	if len(text) > maxEncodedKeyBytes {
		return "", fmt.Errorf("%w: idempotency key too long (%d bytes)", token.ErrInvalid, len(text))
	}
	var key string
	var err error
	switch {
	case strings.HasPrefix(text, `"`):
		key, err = parseString(text[1:])
	case strings.HasPrefix(text, `%"`):
		key, err = parseDisplayString(text[2:])
	default:
		key, err = parseBare(text)
	}
	if err != nil {
		return "", fmt.Errorf("%w: idempotency key %.64q: %w", token.ErrInvalid, text, err)
	}
	if key == "" {
		return "", fmt.Errorf("%w: empty idempotency key", token.ErrInvalid)
	}
	return token.IdempotencyKey(key), nil
}

// parseString parses an RFC 9651 string (section 4.2.5) after its opening quote.
// Parameters are rejected, since none are defined.
func parseString(text string) (string, error) {
	var key strings.Builder
	for i := 0; i < len(text); i++ {
		c := text[i]
		switch {
		case c == '"':
			return key.String(), atEnd(text[i+1:])
		case c == '\\':
			i++
			if i == len(text) || text[i] != '"' && text[i] != '\\' {
				return "", errors.New("invalid backslash escape")
			}
			key.WriteByte(text[i])
		case !printable(c):
			return "", fmt.Errorf("invalid byte 0x%02x", c)
		default:
			key.WriteByte(c)
		}
	}
	return "", errors.New("unterminated string")
}

// parseDisplayString parses an RFC 9651 display string (section 4.2.10) after its
// opening percent sign and quote.
func parseDisplayString(text string) (string, error) {
	var key strings.Builder
	for i := 0; i < len(text); i++ {
		c := text[i]
		switch {
		case c == '"':
			return key.String(), atEnd(text[i+1:])
		case c == '%':
			if i+2 >= len(text) {
				return "", errors.New("unterminated string")
			}
			high, low := hexDigit(text[i+1]), hexDigit(text[i+2])
			if high < 0 || low < 0 {
				return "", errors.New("percent sign must be followed by two lowercase hex digits")
			}
			key.WriteByte(byte(high<<4 | low))
			i += 2
		case !printable(c):
			return "", fmt.Errorf("invalid byte 0x%02x", c)
		default:
			key.WriteByte(c)
		}
	}
	return "", errors.New("unterminated string")
}

// parseBare parses an unquoted key, which many clients send. It rejects commas
// and semicolons, which indicate merged headers or parameters.
func parseBare(text string) (string, error) {
	for i := range len(text) {
		if c := text[i]; !printable(c) || strings.IndexByte(` ",;\`, c) >= 0 {
			return "", fmt.Errorf("invalid byte 0x%02x in unquoted key", c)
		}
	}
	return text, nil
}

func atEnd(rest string) error {
	if rest != "" {
		return fmt.Errorf("%d bytes after the string", len(rest))
	}
	return nil
}

func printable(c byte) bool { return 0x20 <= c && c <= 0x7e }

// hexDigit returns the value of a lowercase hex digit, or -1.
func hexDigit(c byte) int { return strings.IndexByte("0123456789abcdef", c) }

// formatKey encodes a key as a string if it is printable ASCII, and as a display
// string otherwise.
func formatKey(key token.IdempotencyKey) string {
	plain := true
	for i := range len(key) {
		plain = plain && printable(key[i])
	}
	var text strings.Builder
	if plain {
		text.WriteByte('"')
		for i := range len(key) {
			if key[i] == '"' || key[i] == '\\' {
				text.WriteByte('\\')
			}
			text.WriteByte(key[i])
		}
	} else {
		text.WriteString(`%"`)
		for i := range len(key) {
			if c := key[i]; !printable(c) || c == '%' || c == '"' {
				fmt.Fprintf(&text, "%%%02x", c)
			} else {
				text.WriteByte(c)
			}
		}
	}
	text.WriteByte('"')
	return text.String()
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
// Names are compared byte by byte. Write your own function if the service ignores
// case, normalizes Unicode, or selects resources by host or query.
func ByPath(prefix string) (func(*http.Request) (string, error), error) {
	if len(prefix) == 0 || prefix[0] != '/' || prefix[len(prefix)-1] != '/' {
		return nil, fmt.Errorf("%w: prefix %q must begin and end with a slash", token.ErrInvalid, prefix)
	}
	if err := checkPath(prefix); err != nil {
		return nil, fmt.Errorf("%w: prefix %q %w", token.ErrInvalid, prefix, err)
	}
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

// Fingerprint is the SHA-256 hash of a request's method, path, query and body. It
// excludes headers, because a retry may use another route or other credentials.
type Fingerprint [sha256.Size]byte

// fingerprintOf prefixes each part with its length to keep the input unambiguous.
// Fingerprints are stored, so the computation must not change.
func fingerprintOf(r *http.Request, body []byte) Fingerprint {
	hash := sha256.New()
	for _, part := range [][]byte{
		[]byte(r.Method), []byte(r.URL.EscapedPath()), []byte(r.URL.RawQuery), body,
	} {
		var length [8]byte
		binary.BigEndian.PutUint64(length[:], uint64(len(part)))
		hash.Write(length[:])
		hash.Write(part)
	}
	return Fingerprint(hash.Sum(nil))
}
