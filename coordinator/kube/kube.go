// Package kube derives a coordinator's cluster configuration from a Kubernetes
// StatefulSet.
package kube

import (
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
)

// HeadlessService is the DNS name of a StatefulSet's headless Service, such as
// "app", "app.prod" or "app.prod.svc.cluster.local". The Service must set
// publishNotReadyAddresses, because nodes connect to each other before they are
// ready.
type HeadlessService string

// PeersFromStatefulSet returns the NodeID and Peers fields of
// [coordinator.Config] for a StatefulSet pod. Pod i becomes node i+1, with the
// address <set>-<i>.<service>:<port>:
//
//	PeersFromStatefulSet("app-0", "app.prod", 3, 7400)
//	// 1, {1: "app-0.app.prod:7400", 2: "app-1.app.prod:7400", 3: "app-2.app.prod:7400"}
//
// hostname is the pod name without a domain, which os.Hostname returns unless the
// pod sets setHostnameAsFQDN. Ordinals must start at 0. replicas must be 1, 3, 5
// or 7 and cannot change after bootstrap.
//
// The error wraps [coordinator.ErrInvalid] and lists every invalid argument.
func PeersFromStatefulSet(hostname string, service HeadlessService, replicas int, port uint16) (coordinator.NodeID, map[coordinator.NodeID]string, error) {
	var problems []error
	addf := func(format string, args ...any) { problems = append(problems, fmt.Errorf(format, args...)) }
	set, ordinal, err := splitHostname(hostname)
	if err != nil {
		addf("hostname %q: %w", hostname, err)
	}
	if err := checkService(service); err != nil {
		addf("service %q: %w", service, err)
	}
	known := false
	switch replicas {
	case 1, 3, 5, 7:
		known = true
	default:
		addf("replicas is %d: must be 1, 3, 5 or 7", replicas)
	}
	if known && err == nil && ordinal >= replicas {
		addf("hostname %q: ordinal %d is out of range for %d replicas (0 to %d)", hostname, ordinal, replicas, replicas-1)
	}
	if port == 0 {
		addf("port is 0: must be 1 to 65535")
	}
	if len(problems) > 0 {
		return 0, nil, &coordinator.Error{Op: "PeersFromStatefulSet", Outcome: coordinator.OutcomeNotApplied, Err: fmt.Errorf("%w: %w", coordinator.ErrInvalid, errors.Join(problems...))}
	}
	peers := make(map[coordinator.NodeID]string, replicas)
	for i := range replicas {
		peers[coordinator.NodeID(i+1)] = net.JoinHostPort(fmt.Sprintf("%s-%d.%s", set, i, service), strconv.Itoa(int(port)))
	}
	return coordinator.NodeID(ordinal + 1), peers, nil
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
