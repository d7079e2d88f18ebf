package seeds

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strconv"
	"strings"

	"github.com/palisade-go/palisade/internal/charset"
)

// This file parses network addresses.

const (
	maxHostBytes  = 254 // longest DNS name, including a trailing dot
	maxPortDigits = 5   // ParseUint accepts any number of leading zeros
)

// Address is a host:port in canonical form, so that duplicates compare equal.
type Address struct {
	host string // empty for all interfaces
	port uint16
}

func (a Address) String() string { return net.JoinHostPort(a.host, strconv.Itoa(int(a.port))) }

// ParseAddress parses host:port or :port. It does not resolve names.
func ParseAddress(s string) (Address, error) {
	host, portText, err := net.SplitHostPort(s)
	if err != nil {
		if addrErr, ok := errors.AsType[*net.AddrError](err); ok {
			err = errors.New(addrErr.Err + "; want host:port") // omit the address, which may be very long
		}
		return Address{}, err
	}
	port, err := strconv.ParseUint(portText, 10, 16)
	switch {
	case err != nil || port == 0 || len(portText) > maxPortDigits:
		return Address{}, errors.New("port must be 1 to 65535")
	case len(host) > maxHostBytes:
		return Address{}, fmt.Errorf("host has %d bytes: must be at most %d", len(host), maxHostBytes)
	case strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' || r == 0x7f }):
		return Address{}, errors.New("host contains a space or a control character")
	}
	if ip, err := netip.ParseAddr(host); err == nil {
		return Address{ip.Unmap().String(), uint16(port)}, nil
	}
	if !charset.Name(host) {
		return Address{}, errors.New("host is neither an IP address nor a DNS name")
	}
	return Address{strings.TrimSuffix(strings.ToLower(host), "."), uint16(port)}, nil
}

// ParsePeerAddress is like Parse but requires a host that can be dialed.
func ParsePeerAddress(s string) (Address, error) {
	a, err := ParseAddress(s)
	switch {
	case err != nil:
		return Address{}, err
	case a.host == "":
		return Address{}, errors.New("missing host")
	case net.ParseIP(a.host).IsUnspecified():
		return Address{}, errors.New("wildcard address cannot be dialed; use Listen to bind all interfaces")
	}
	return a, nil
}
