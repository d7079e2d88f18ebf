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
	errDenied = errors.New("forbidden: you are not signed in, or may not see this page. " +
		"Sign in again, or ask the operator of this service for access")
	errNoAuthorize = errors.New("forbidden: the dashboard shows lock keys, so by default it serves nobody. " +
		"To admit callers, set Authorize in dashboard.Options, which is the field Dashboard of observe.Options. " +
		"If no proxy runs on this machine or in this pod, set it to dashboard.LocalOnly, which admits localhost and kubectl port-forward")
	errNotLocal = errors.New("forbidden: this dashboard serves only local callers. " +
		"Open it at localhost without a proxy, for example with kubectl port-forward. " +
		"To admit other callers, set Authorize in dashboard.Options to a function that authenticates them")
)

// LocalOnly is a function for [Options.Authorize] that admits only local requests. Use it only if
// no proxy on the same machine or in the same pod forwards requests to the dashboard. Such a proxy
// can make a remote request identical to a local one, as nginx and HAProxy do by default.
//
// A local request comes from 127.0.0.1 or ::1, has one of those or localhost as its Host, has no
// forwarding header such as X-Forwarded-For, and does not use HTTP/1.0. Requests through kubectl
// port-forward are local. Those through a port that Docker publishes, or an ingress, are not.
func LocalOnly(r *http.Request) error {
	if !isLocal(r) {
		return errNotLocal
	}
	return nil
}

// authorize returns an error if r may not see the dashboard. The error can be shown to the caller.
//
// LocalOnly cannot be the default, even in development mode. A remote caller sends a request to a
// proxy on this machine. The proxy repeats it from 127.0.0.1, with a local Host and without a
// forwarding header. The caller would then read every key. Only the program can know that there is
// no such proxy.
func (d *Dashboard) authorize(r *http.Request) error {
	if d.options.Authorize == nil {
		return errNoAuthorize
	}
	switch err := d.options.Authorize(r); {
	case err == nil:
		return nil
	case errors.Is(err, errNotLocal):
		return errNotLocal // without any text that the program has added
	}
	return errDenied
}

// isLocal reports whether r appears to have been made on this machine, and for this machine.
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
