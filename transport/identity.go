package transport

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/internal/charset"
)

// Identity names a process, or the holder of a certificate. Exactly one of Member, Node and Client
// is set.
//
// A client has the same identity as its certificate. A member does not: its certificate gives only
// the role, Member, and the process states its Node in the handshake. Whoever has the key of a
// member certificate can thus claim any node ID.
type Identity struct {
	Cluster string // cluster name
	Member  bool   // the member role; only for a certificate
	Node    uint64 // node ID of a member; only for a process
	Client  string // name of a client; any number of processes may share it
	Admin   bool   // the client is an administrator, and may change the cluster's membership
}

// String returns the role and any client name. It omits the node ID, which means nothing to people.
func (id Identity) String() string {
	if id.Client == "" {
		return "member"
	}
	return fmt.Sprintf("%s %q", id.role(), id.Client)
}

// role returns "admin", "client" or "member".
func (id Identity) role() string {
	switch {
	case id.Admin:
		return "admin"
	case id.Client != "":
		return "client"
	}
	return "member"
}

const (
	uriScheme = "palisade"
	// maxNameBytes is the maximum length of a cluster or client name in a certificate.
	maxNameBytes = 64
)

// URI returns the URI SAN that authenticates id. A certificate must have exactly one URI with this
// scheme:
//
//	palisade://<cluster>/member          a member, whatever its node ID
//	palisade://<cluster>/client/<name>   a client
//	palisade://<cluster>/admin/<name>    an administrator
//
// Names must be 1 to 64 bytes long and consist of dot-separated labels of ASCII letters, digits,
// '-' and '_'. The error wraps [ErrInvalid] if a name is invalid, or unless id has one role.
func (id Identity) URI() (string, error) {
	err := errors.Join(checkName("cluster", id.Cluster), id.checkRole())
	if err != nil {
		return "", err
	}
	uri := uriScheme + "://" + id.Cluster + "/" + id.role()
	if id.Client != "" {
		uri += "/" + id.Client
	}
	return uri, nil
}

// checkRole checks that id has one role and, unless it is a member, a valid name.
func (id Identity) checkRole() error {
	isMember := id.Member || id.Node != 0
	isClient := id.Client != "" || id.Admin
	switch {
	case isMember == isClient:
		return fmt.Errorf("%w: identity must have exactly one of Member and Client", ErrInvalid)
	case isClient:
		return checkName(id.role(), id.Client)
	}
	return nil
}

func checkName(field, name string) error {
	if len(name) > maxNameBytes || !charset.Name(name) || slices.Contains(strings.Split(name, "."), "") {
		return fmt.Errorf("%w: %s name %.65q is not valid in a certificate: "+
			"want 1 to %d bytes of dot-separated ASCII letters, digits, '-' and '_'", ErrInvalid, field, name, maxNameBytes)
	}
	return nil
}
