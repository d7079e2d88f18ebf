// Package policy decides what a client may lock and read.
//
// A [Policy] belongs to a tenant, which is the name in a client's certificate. [Parse] reads all
// of them from a file, and package relay enforces them. Members and admins are subject to none.
//
// The package is deterministic and uses no goroutines or clocks.
package policy

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/internal/charset"
	"github.com/palisade-go/palisade/statemachine"
)

// DefaultName is the name of the policy for all tenants that have none of their own.
const DefaultName = "*"

// MaxPrefixes is the maximum length of Policy.Lock and of Policy.Read. A member compares each key
// with all of them.
const MaxPrefixes = 64

// Policy lists the rights of one tenant. It is immutable once it is part of Rules. A nil *Policy
// allows everything.
type Policy struct {
	Name string `cbor:"1,keyasint,omitzero"`
	// Lock lists the prefixes of the keys that the tenant may lock and read. Read lists those that
	// it may only read.
	Lock []string `cbor:"2,keyasint,omitzero"`
	Read []string `cbor:"3,keyasint,omitzero"`

	// Zero means no limit.
	MaxTTL     time.Duration `cbor:"4,keyasint,omitzero"` // see ExceedsMaxTTL
	MaxMinHold time.Duration `cbor:"5,keyasint,omitzero"`
	MaxWaiters int           `cbor:"6,keyasint,omitzero"` // see statemachine.Acquire.MaxWaiters
	MaxRate    int           `cbor:"7,keyasint,omitzero"` // of acquires, and of reads, per second and member

	// Deny refuses the connections of the tenant, whatever the other fields say.
	Deny bool `cbor:"8,keyasint,omitzero"`
}

// HighestRate is the maximum of Policy.MaxRate. It is more than any member can serve.
const HighestRate = 10_000_000

// Check returns an error if p is invalid in any cluster.
func (p *Policy) Check() error {
	if err := checkName(p.Name); err != nil {
		return err
	}
	if p.MaxTTL < 0 || p.MaxMinHold < 0 || p.MaxWaiters < 0 || p.MaxRate < 0 {
		return errors.New("a limit is negative: use 0 for no limit")
	}
	if p.MaxRate > HighestRate {
		return fmt.Errorf("the rate %d is above %d: use 0 for no limit", p.MaxRate, HighestRate)
	}
	if n := max(len(p.Lock), len(p.Read)); n > MaxPrefixes {
		return fmt.Errorf("a list has %d prefixes: the limit is %d", n, MaxPrefixes)
	}
	for _, prefix := range slices.Concat(p.Lock, p.Read) {
		if len(prefix) > statemachine.MaxKeyBytes || !charset.Printable(prefix) {
			return fmt.Errorf("prefix %.64q: must be at most %d bytes of UTF-8 without control characters", prefix, statemachine.MaxKeyBytes)
		}
	}
	return nil
}

// checkName returns an error unless name is DefaultName, or has only the characters that package
// transport allows in a client's name. A policy for any other name would affect nobody.
func checkName(name string) error {
	switch {
	case name == DefaultName:
		return nil
	case name == "" || len(name) > statemachine.MaxNameBytes:
		return fmt.Errorf("name %.64q: must be 1 to %d bytes", name, statemachine.MaxNameBytes)
	case strings.Contains(name, "*"):
		return fmt.Errorf("name %.64q: patterns are not supported: give one name, or * alone for the default policy", name)
	case !charset.Name(name):
		// The usual mistake is to pass a list, or a process as errors and tables print it.
		return fmt.Errorf("name %.64q: must be the exact name in one client's certificate, without an instance", name)
	}
	return nil
}

// Rules holds the policies of all tenants. It is immutable. The zero value allows everything.
type Rules struct {
	Policies map[string]*Policy // by name
	// Unknown is set if the member has a policy file, but has never loaded it. It then serves no
	// tenant.
	Unknown bool
}

// For returns the policy that applies to a tenant: its own, or else the default policy. It is nil
// if there is no policy file.
func (r Rules) For(name string) *Policy { return cmp.Or(r.Policies[name], r.Policies[DefaultName]) }
