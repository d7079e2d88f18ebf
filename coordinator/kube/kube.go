// Package kube derives a coordinator's cluster configuration from a Kubernetes
// StatefulSet and its environment.
package kube

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// HeadlessService is the DNS name of a StatefulSet's headless Service, such as
// "app", "app.prod" or "app.prod.svc.cluster.local". The Service must set
// publishNotReadyAddresses, because nodes connect to each other before they are
// ready.
type HeadlessService string

// PeersFromStatefulSet returns the NodeID and Peers fields of
// [member.Config] for a StatefulSet pod. Pod i becomes node i+1, with the
// address <set>-<i>.<service>:<port>:
//
//	PeersFromStatefulSet("app-0", "app.prod", 3, 7400)
//	// 1, {1: "app-0.app.prod:7400", 2: "app-1.app.prod:7400", 3: "app-2.app.prod:7400"}
//
// hostname is the pod name without a domain, which os.Hostname returns unless the
// pod sets setHostnameAsFQDN. Ordinals must start at 0.
//
// initial is the number of pods that bootstrap the cluster: 1, or 3 to 64.
// It need not follow the size of the StatefulSet, except that it should not stay at 1:
// pod 0 needs a peer to rejoin after losing its volume. The peers of a later pod are
// itself and all pods before it. Set Config.Join if its ID exceeds initial, and add it with
// [coordinator.Coordinator.AddMember].
//
// The error wraps [coordinator.ErrInvalid] and lists every invalid argument.
func PeersFromStatefulSet(hostname string, service HeadlessService, initial int, port uint16) (coordinator.NodeID, map[coordinator.NodeID]string, error) {
	var problems []error
	addf := func(format string, args ...any) { problems = append(problems, fmt.Errorf(format, args...)) }
	set, ordinal, err := splitHostname(hostname)
	if err != nil {
		addf("hostname %q: %w", hostname, err)
	}
	if err := checkService(service); err != nil {
		addf("service %q: %w", service, err)
	}
	if initial < 1 || initial == 2 || initial > catalog.MaxMembers {
		addf("initial size is %d: must be 1, or 3 to %d", initial, catalog.MaxMembers)
	}
	if err == nil && ordinal >= catalog.MaxMembers {
		addf("hostname %q: ordinal %d is out of range: a cluster has at most %d members", hostname, ordinal, catalog.MaxMembers)
	}
	if port == 0 {
		addf("port is 0: must be 1 to 65535")
	}
	if len(problems) > 0 {
		return 0, nil, invalid("PeersFromStatefulSet", errors.Join(problems...))
	}
	peers := map[coordinator.NodeID]string{}
	for i := range max(initial, ordinal+1) {
		peers[coordinator.NodeID(i+1)] = net.JoinHostPort(fmt.Sprintf("%s-%d.%s", set, i, service), strconv.Itoa(int(port)))
	}
	return coordinator.NodeID(ordinal + 1), peers, nil
}

func invalid(op string, err error) error {
	return &coordinator.Error{Op: op, Outcome: coordinator.OutcomeNotApplied, Err: fmt.Errorf("%w: %w", coordinator.ErrInvalid, err)}
}

// splitHostname splits a pod name into the StatefulSet name and the ordinal.
func splitHostname(hostname string) (set string, ordinal int, err error) {
	if strings.Contains(hostname, ".") {
		return "", 0, errors.New("must be a pod name without a domain")
	}
	if err := checkLabel(hostname); err != nil {
		return "", 0, err
	}
	dash := strings.LastIndexByte(hostname, '-')
	if dash < 1 {
		return "", 0, errors.New("must end in a hyphen and the ordinal of a StatefulSet pod")
	}
	digits := hostname[dash+1:]
	ordinal, err = strconv.Atoi(digits)
	// Reject forms that Kubernetes never generates, such as "01".
	if err != nil || strconv.Itoa(ordinal) != digits {
		return "", 0, fmt.Errorf("%q is not the ordinal of a pod", digits)
	}
	return hostname[:dash], ordinal, checkLabel(hostname[:dash])
}

// A DNS name has at most 253 bytes, and the Service name must leave room for the
// pod's label.
const (
	maxLabel   = 63
	maxService = 253 - maxLabel - len(".")
)

func checkService(service HeadlessService) error {
	if service == "" {
		return errors.New("must not be empty")
	}
	if len(service) > maxService {
		return fmt.Errorf("has %d bytes: must be at most %d", len(service), maxService)
	}
	for _, label := range strings.Split(string(service), ".") {
		if err := checkLabel(label); err != nil {
			return err
		}
	}
	return nil
}

// checkLabel validates an RFC 1123 DNS label, as Kubernetes does.
func checkLabel(label string) error {
	switch {
	case label == "":
		return errors.New("has an empty label")
	case len(label) > maxLabel:
		return fmt.Errorf("label %q has %d bytes: must be at most %d", label, len(label), maxLabel)
	case strings.ContainsFunc(label, func(r rune) bool { return r != '-' && (r < '0' || r > '9') && (r < 'a' || r > 'z') }):
		return fmt.Errorf("label %q must have lower-case letters, digits and hyphens only", label)
	case label[0] == '-', label[len(label)-1] == '-':
		return fmt.Errorf("label %q must not begin or end with a hyphen", label)
	}
	return nil
}
