package dashboard

import (
	"errors"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
)

// The texts of these errors are the bodies of 403 responses.
var (
	errDenied   = errors.New("forbidden")
	errNotLocal = errors.New("forbidden: the dashboard shows lock keys, so by default it serves only local callers. " +
		"Open it at localhost without a proxy, for example with kubectl port-forward. " +
		"To admit other callers, set Authorize in dashboard.Options, which is the field Dashboard of observe.Options")
)

// authorize returns an error if r may not see the dashboard. The error can be shown to the caller.
func (d *Dashboard) authorize(r *http.Request) error {
	switch {
	case d.options.Authorize == nil && !isLocal(r):
		return errNotLocal
	case d.options.Authorize != nil && d.options.Authorize(r) != nil:
		return errDenied
	}
	return nil
}

// isLocal reports whether r was made on this machine, and for this machine.
//
// The peer's address alone does not show that. A proxy on this machine accepts a remote request,
// and then connects from a loopback address. It usually keeps the caller's Host or adds a
// forwarding header. With only proxy_pass, nginx does neither, but can use HTTP/1.0, which no
// browser does. A browser on this machine also connects from a loopback address when another site
// points its own DNS name there. It then sends that site's name as the Host.
func isLocal(r *http.Request) bool {
	if r.Proto == "HTTP/1.0" {
		return false
	}
	for name := range r.Header {
		if isForwardingHeader(name) {
			return false
		}
	}
	return isLocalhost(r.RemoteAddr) && isLocalhost(r.Host)
}

// isLocalhost reports whether address, whose port is optional, is localhost, 127.0.0.1 or ::1.
// Other loopback addresses do not count, because Istio's sidecar passes on the requests of other
// pods from 127.0.0.6.
func isLocalhost(address string) bool {
	host := (&url.URL{Host: address}).Hostname()
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return strings.EqualFold(host, "localhost")
	}
	return ip.Unmap() == netip.AddrFrom4([4]byte{127, 0, 0, 1}) || ip == netip.IPv6Loopback()
}

// forwardingHeaders lists the headers that proxies add, apart from X-Forwarded-*.
var forwardingHeaders = []string{"Forwarded", "Via", "X-Real-Ip", "True-Client-Ip", "Cf-Connecting-Ip"}

// isForwardingHeader takes a name in the canonical form of [http.CanonicalHeaderKey].
func isForwardingHeader(name string) bool {
	return strings.HasPrefix(name, "X-Forwarded-") || slices.Contains(forwardingHeaders, name)
}
