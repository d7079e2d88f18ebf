package driver

import (
	"context"
	"time"
)

// Listing selects the keys for a Lister to read.
type Listing struct {
	// After is the key after which the list starts.
	After string
	// PageSize is the number of keys whose time is reported together.
	PageSize int
	// Pages is the number of pages to read.
	Pages int
}

// Lister is a Loader that supports the list workloads. Its methods list keys in one call, and
// return the time that each page took. They fail if there are too few keys.
type Lister interface {
	Loader
	// List lists keys on a member.
	List(ctx context.Context, member int, l Listing) ([]time.Duration, error)
	// ListOnClient lists keys on a new client, once that has connected.
	ListOnClient(ctx context.Context, l Listing) ([]time.Duration, error)
}
