// Package policy decides what a client may lock and read.
//
// A [Policy] belongs to a tenant, which is the name in a client's certificate. The catalog stores all
// of them as [Rules], and package relay enforces them. Members and admins are subject to none.
//
// The package is deterministic and uses no goroutines or clocks.
package policy

import (
	"cmp"
	"encoding/json"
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

// Limits on policies. They bound the size of the catalog, which every change stores and sends whole.
const (
	// MaxPrefixes is the maximum length of Policy.Lock and of Policy.Read.
	MaxPrefixes = 64
	// MaxBytes is the maximum size of Rules.Policies as JSON.
	MaxBytes = 256 << 10
)

// Policy lists the rights of one tenant. It is immutable once it is part of Rules. A nil *Policy
// allows everything.
type Policy struct {
	Name string `cbor:"1,keyasint,omitzero"`
	// Lock lists the prefixes of the keys that the tenant may lock and read. Read lists those that it
	// may only read.
	Lock []string `cbor:"2,keyasint,omitzero" json:",omitzero"`
	Read []string `cbor:"3,keyasint,omitzero" json:",omitzero"`

	// Zero means no limit.
	MaxTTL     time.Duration `cbor:"4,keyasint,omitzero" json:",omitzero"` // also limits the lock-delay
	MaxMinHold time.Duration `cbor:"5,keyasint,omitzero" json:",omitzero"`
	MaxWaiters int           `cbor:"6,keyasint,omitzero" json:",omitzero"` // see statemachine.Acquire.MaxWaiters
	MaxRate    int           `cbor:"7,keyasint,omitzero" json:",omitzero"` // of acquires, and of reads, per second and member
}

// HighestRate is the maximum of Policy.MaxRate. It is more than any member can serve.
const HighestRate = 10_000_000

// Check returns an error if p is invalid in any cluster.
func (p *Policy) Check() error {
	if err := CheckName(p.Name); err != nil {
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

// Size estimates the memory for p in bytes.
func (p *Policy) Size() int {
	const fixedBytes, stringBytes = 96, 16
	size := fixedBytes + len(p.Name)
	for _, prefix := range slices.Concat(p.Lock, p.Read) {
		size += stringBytes + len(prefix)
	}
	return size
}

// CheckName returns an error unless name is DefaultName, or has only the characters that package
// transport allows in a client's name. A policy or an eviction for any other name would affect nobody.
func CheckName(name string) error {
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

// Rules is all that administrators have decided about the tenants of a cluster. It is immutable:
// methods return a new value. The zero value allows everything.
type Rules struct {
	Policies  []Policy  `cbor:"1,keyasint,omitzero" json:",omitzero"` // sorted by name
	Evictions Evictions `cbor:"2,keyasint,omitzero" json:",omitzero"`
}

// For returns the policy that applies to a tenant: its own, or else the default policy, or else nil.
func (r Rules) For(name string) *Policy {
	if i, found := r.search(name); found {
		return &r.Policies[i]
	}
	if i, found := r.search(DefaultName); found {
		return &r.Policies[i]
	}
	return nil
}

// Has reports whether a policy has exactly this name.
func (r Rules) Has(name string) bool {
	_, found := r.search(name)
	return found
}

func (r Rules) search(name string) (index int, found bool) {
	return slices.BinarySearchFunc(r.Policies, name, func(p Policy, name string) int { return cmp.Compare(p.Name, name) })
}

// With returns r with p in place of any policy of the same name. It fails if the policies would
// grow beyond MaxBytes.
func (r Rules) With(p Policy) (Rules, error) {
	next := r.with(p)
	if size := next.size(); size > MaxBytes && size > r.size() {
		return r, fmt.Errorf("the policies would take %d bytes, and the limit is %d: delete some, or use fewer prefixes", size, MaxBytes)
	}
	return next, nil
}

func (r Rules) with(p Policy) Rules {
	r = r.Without(p.Name)
	i, _ := r.search(p.Name)
	r.Policies = slices.Concat(r.Policies[:i], []Policy{p}, r.Policies[i:])
	return r
}

func (r Rules) size() int {
	data, _ := json.Marshal(r.Policies) // every field can be encoded
	return len(data)
}

// Without returns r without the policy that has this name.
func (r Rules) Without(name string) Rules {
	if i, found := r.search(name); found {
		r.Policies = slices.Concat(r.Policies[:i], r.Policies[i+1:])
	}
	return r
}

// Merge returns r with those policies of other whose names have none in r. It ignores MaxBytes,
// because to drop a policy would lift its restrictions.
func (r Rules) Merge(other Rules) Rules {
	for _, p := range other.Policies {
		if !r.Has(p.Name) {
			r = r.with(p)
		}
	}
	return r
}

// Valid reports whether all policies are valid and in order.
func (r Rules) Valid() bool {
	last := ""
	for _, p := range r.Policies {
		if p.Check() != nil || p.Name <= last {
			return false
		}
		last = p.Name
	}
	return r.Evictions.valid()
}
