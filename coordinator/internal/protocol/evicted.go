package protocol

import (
	"fmt"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

// EvictedError reports that an administrator has evicted a client's name.
type EvictedError struct {
	Name string `cbor:"1,keyasint,omitzero"`

	// If a member has refused a connection, these identify that member's catalog. Members
	// learn of evictions and readmissions at different times, so the client must compare their answers.
	Cluster    catalog.ClusterID `cbor:"2,keyasint,omitzero"`
	Generation uint64            `cbor:"3,keyasint,omitzero"`
	Version    uint64            `cbor:"4,keyasint,omitzero"`
}

func (e *EvictedError) Error() string {
	return fmt.Sprintf("%v: client %q was evicted: an administrator can undo that with `palisadectl client readmit`", catalog.ErrPermissionDenied, e.Name)
}

// Unwrap returns catalog.ErrPermissionDenied.
func (e *EvictedError) Unwrap() error { return catalog.ErrPermissionDenied }

// OutdatedBy reports whether c is from a later catalog than the refusal, or from a cluster that a
// client prefers to the one that refused it.
func (e *EvictedError) OutdatedBy(c Cluster) bool {
	if c.ID == e.Cluster {
		return c.Version > e.Version
	}
	return c.Generation >= e.Generation
}
