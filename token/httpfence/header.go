package httpfence

import (
	"maps"
	"net/http"
	"net/textproto"
	"slices"
	"strings"
)

// A guard is useful only if the service behind it sees the request that the guard has checked.
// Proxies and servers change headers in two ways that a client can control:
//
//   - A proxy removes the headers that Connection names (RFC 9110, section 7.6.1).
//   - A server that follows CGI (RFC 3875, section 4.1.18) merges repeated headers. It also ignores
//     the kind of punctuation in a name, so it reads Fencing_Token as Fencing-Token.
//
// protectHeaders makes both harmless for the headers of the protocol. The guard does not know which
// headers Config.Resource and Config.Safe use, so it calls them for each of the otherReadings of a
// request, and rejects the request if the results differ.

// protocolHeaders are the request headers that a guard interprets.
var protocolHeaders = []string{TokenHeader, SharedHeader}

// foldName returns the canonical name with hyphens in place of all punctuation.
func foldName(name string) string {
	return http.CanonicalHeaderKey(strings.Map(func(r rune) rune {
		if 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9' {
			return r
		}
		return '-'
	}, name))
}

func resemblesProtocolHeader(name string) bool {
	return slices.Contains(protocolHeaders, foldName(name))
}

// listedNames returns the canonical header names in the values of a header such as Connection.
func listedNames(values []string) (names []string) {
	for _, value := range values {
		for name := range strings.SplitSeq(value, ",") {
			names = append(names, http.CanonicalHeaderKey(textproto.TrimString(name)))
		}
	}
	return names
}

// withHeader returns a shallow copy of r with another header.
func withHeader(r *http.Request, h http.Header) *http.Request {
	r = r.WithContext(r.Context())
	r.Header = h
	return r
}

// protectHeaders returns r without trailers and other spellings of the protocol's headers, and with
// a Connection header that does not name them. It does not modify r.
func protectHeaders(r *http.Request) *http.Request {
	h := maps.Clone(r.Header)
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		return resemblesProtocolHeader(name) && !slices.Contains(protocolHeaders, name)
	})
	if names := listedNames(h["Connection"]); slices.ContainsFunc(names, resemblesProtocolHeader) {
		h.Set("Connection", strings.Join(slices.DeleteFunc(names, resemblesProtocolHeader), ", "))
	}
	r = withHeader(r, h)
	// A trailer arrives after the check, and some servers merge it into the header. The server adds
	// even undeclared ones to the original map, so that map cannot be filtered in advance.
	r.Trailer = nil
	return r
}

// otherReadings returns r as a service might see it, for each way in which that differs from r.
func otherReadings(r *http.Request) (readings []*http.Request) {
	for _, h := range []http.Header{withoutHopByHop(r.Header), mergedAsInCGI(r.Header)} {
		if !maps.EqualFunc(h, r.Header, slices.Equal) {
			readings = append(readings, withHeader(r, h))
		}
	}
	return readings
}

// withoutHopByHop returns a copy of h without the headers that Connection names.
func withoutHopByHop(h http.Header) http.Header {
	rest := maps.Clone(h)
	for _, name := range listedNames(h["Connection"]) {
		delete(rest, name)
	}
	return rest
}

// mergedAsInCGI returns a copy of h in which each name, and its folded form, has one value that
// joins those of all its spellings.
func mergedAsInCGI(h http.Header) http.Header {
	merged := make(http.Header, len(h))
	for name, values := range h {
		folded := foldName(name)
		merged[folded] = append(merged[folded], values...)
	}
	for folded, values := range merged {
		if len(values) > 1 {
			merged[folded] = []string{strings.Join(values, ", ")}
		}
	}
	for name := range h {
		merged[name] = merged[foldName(name)]
	}
	return merged
}
