package policy

import (
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/statemachine"
)

// Evictions lists the tenants that may not use the cluster at all. It is immutable: methods return a
// new value. Members refuse the connections of these tenants, and each group applies the list as a
// [statemachine.SetEvicted].
type Evictions struct {
	// Version orders the lists of one cluster. It is the version of the catalog that last changed Names.
	Version uint64   `cbor:"1,keyasint,omitzero"`
	Names   []string `cbor:"2,keyasint,omitzero" json:",omitzero"` // sorted
}

// Has reports whether name is evicted.
func (e Evictions) Has(name string) bool {
	_, found := slices.BinarySearch(e.Names, name)
	return found
}

// With returns e with name, as of the given catalog version. It returns e if that has the name already.
func (e Evictions) With(name string, version uint64) (Evictions, error) {
	i, found := slices.BinarySearch(e.Names, name)
	switch {
	case found:
		return e, nil
	case name == DefaultName:
		return e, fmt.Errorf("name %q: stands only for the default policy: evict each tenant separately", name)
	case len(e.Names) >= statemachine.MaxEvicted:
		return e, fmt.Errorf("%d tenants are evicted, which is the limit: readmit one whose certificates are no longer valid", len(e.Names))
	}
	return Evictions{version, slices.Concat(e.Names[:i], []string{name}, e.Names[i:])}, nil
}

// Without returns e without name, as of the given catalog version.
func (e Evictions) Without(name string, version uint64) Evictions {
	i, found := slices.BinarySearch(e.Names, name)
	if !found {
		return e
	}
	return Evictions{version, slices.Concat(e.Names[:i], e.Names[i+1:])}
}

// valid reports whether a group would accept e.
func (e Evictions) valid() bool { return statemachine.SetEvicted(e).WellFormed() }
