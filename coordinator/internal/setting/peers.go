package setting

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/palisade-go/palisade/coordinator/internal/protocol/hostport"
)

const (
	defaultPort = "7400"

	// A DNS name has at most 253 bytes, and the Service's name must leave room for the pod's label.
	maxLabel   = 63
	maxService = 253 - maxLabel - len(".")
)

// NodeID parses a node ID other than 0.
func (e *Env) NodeID() uint64 { return parse(e, NodeID, "a number from 1", parseNodeID) }

func parseNodeID(text string) (uint64, error) {
	id, err := strconv.ParseUint(strings.TrimSpace(text), 10, 64)
	if err != nil || id == 0 {
		return 0, errors.New("invalid node ID")
	}
	return id, nil
}

// Peers parses a list of id=host:port. It does not check the addresses.
func (e *Env) Peers() map[uint64]string {
	entries := e.List(Peers)
	if len(entries) == 0 && e.IsSet(Peers) {
		e.Rejectf(Peers, "%v is %.64q: must be a list of id=host:port", Peers, e.String(Peers))
	}
	peers := map[uint64]string{}
	for _, entry := range entries {
		idText, address, found := strings.Cut(entry, "=")
		id, err := parseNodeID(idText)
		if !found || err != nil {
			e.Rejectf(Peers, "%v has the entry %.64q: must be id=host:port with an ID from 1, such as 1=10.0.0.1:7400", Peers, entry)
			continue
		}
		if _, repeated := peers[id]; repeated {
			e.Rejectf(Peers, "%v lists node %d twice: give each member its own ID", Peers, id)
		}
		peers[id] = strings.TrimSpace(address)
	}
	return peers
}

// Service returns the host:port of a StatefulSet's headless Service.
func (e *Env) Service() string {
	const want = "must be the name of a headless Service with an optional port, such as locks or locks.prod.svc:7400"
	value := e.String(Service)
	if value == "" {
		return ""
	}
	name, port, found := strings.Cut(value, ":")
	if !found {
		port = defaultPort
	}
	address := net.JoinHostPort(name, port)
	err := checkService(name)
	if err == nil {
		_, err = hostport.ParsePeer(address)
	}
	if err != nil {
		e.Rejectf(Service, "%v is %.64q: %w; it %s", Service, value, err, want)
		return ""
	}
	return address
}

func checkService(name string) error {
	if len(name) > maxService {
		return fmt.Errorf("the name has %d bytes, and the limit is %d", len(name), maxService)
	}
	if net.ParseIP(name) != nil {
		return errors.New("an IP address has no names for the pods")
	}
	for label := range strings.SplitSeq(strings.TrimSuffix(name, "."), ".") {
		if err := checkLabel(label); err != nil {
			return err
		}
	}
	return nil
}

// SplitPodName returns the name of the StatefulSet and the ordinal in a pod's name. It ignores a
// domain, which the host name has if the pod sets setHostnameAsFQDN.
func SplitPodName(name string) (set string, ordinal int, err error) {
	name, _, _ = strings.Cut(name, ".")
	if err := checkLabel(name); err != nil {
		return "", 0, err
	}
	dash := strings.LastIndexByte(name, '-')
	digits := name[dash+1:]
	ordinal, err = strconv.Atoi(digits)
	// The last condition rejects forms that Kubernetes never generates, such as "01".
	if dash < 0 || err != nil || strconv.Itoa(ordinal) != digits {
		return "", 0, errors.New("it does not end in a hyphen and an ordinal")
	}
	return name[:dash], ordinal, checkLabel(name[:dash])
}

// checkLabel validates an RFC 1123 DNS label, as Kubernetes does.
func checkLabel(label string) error {
	switch {
	case label == "":
		return errors.New("a label is empty")
	case len(label) > maxLabel:
		return fmt.Errorf("a label has %d bytes, and the limit is %d", len(label), maxLabel)
	case strings.ContainsFunc(label, func(r rune) bool { return r != '-' && (r < '0' || r > '9') && (r < 'a' || r > 'z') }):
		return fmt.Errorf("label %q has characters other than lower-case letters, digits and hyphens", label)
	case label[0] == '-', label[len(label)-1] == '-':
		return fmt.Errorf("label %q begins or ends with a hyphen", label)
	}
	return nil
}
