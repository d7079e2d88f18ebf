// Package partition spreads numbered partitions of work evenly over the processes that run it, and
// moves as few as possible when a process starts or stops.
//
// The owner of a partition holds an exclusive lease on the key NAME/partition/N, and publishes a
// value, such as its address. Most programs need only [Set.Run]. A [Service] runs each request in
// the process that owns its key's partition, and a [Router] does so over a transport of your own.
//
// A paused owner can resume after the next one has started. Fence every write with the partition's
// lease; see package [token].
//
// # Assignment
//
// No process assigns partitions to another. Each holds a shared lease on the key NAME/roster,
// watches that key, and computes its share from its position among the holders. A process with more
// than its share stops the excess. A process with less lists the partitions' keys, and takes free
// ones until it has enough. The roster only spreads the load: if two processes briefly disagree
// about it, the partitions' leases still exclude each other.
package partition

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

const (
	// MaxCount is the maximum number of partitions. One process can hold that many leases and its
	// roster lease, even if all are in one group.
	MaxCount = 65_535
	// MaxNameBytes is the maximum length of a name. It leaves room for the suffixes of the keys.
	MaxNameBytes = token.MaxResourceBytes - len("/partition/65534")
	// MaxValueBytes is the maximum length of the value that an owner publishes.
	MaxValueBytes = 1000
)

var (
	// ErrNoOwner is returned by [Set.Owner] when the partition has no owner, and by [Router.Do]
	// when no owner has accepted the call in time.
	ErrNoOwner = errors.New("partition: no owner")

	// ErrCountMismatch means that another process uses the same name with another number of
	// partitions, so that the two would map one key to different partitions.
	ErrCountMismatch = errors.New("partition: counts differ")
)

// A Set is a fixed number of partitions under one name. It is safe for concurrent use.
type Set struct {
	c     *coordinator.Coordinator
	name  string
	count int
	opts  []coordinator.AcquireOption

	running registry
}

// New returns the Set of the partitions 0 to count-1. It does no I/O. Keys that begin with name and
// a slash should not be used for other locks.
//
// name must be 1 to [MaxNameBytes] bytes of UTF-8 without zero bytes. count must be 1 to
// [MaxCount], and the same in every process. If either is invalid, the methods return
// [coordinator.ErrInvalid].
//
// The options apply to every lease of Run. For example, [coordinator.WithTTL] determines how soon a
// crashed process's partitions move. A minimum hold or lock-delay leaves a partition without an
// owner while it lasts, and a max hold restarts all of the process's work each time it ends. Run's
// value overrides WithMetadata. WithShared, WithSharedKeys, WithPermits and WithRequestID would
// allow two owners, so Run rejects them with ErrInvalid.
func New(c *coordinator.Coordinator, name string, count int, opts ...coordinator.AcquireOption) *Set {
	return &Set{c: c, name: strings.Clone(name), count: count, opts: slices.Clone(opts)}
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// s can be printed while it is in use.
func (s *Set) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "partition.Set") }

// Of returns the partition of key, or 0 if the count is not positive. It does no I/O.
//
// The partition is the first 8 bytes of the key's SHA-256 hash, as an unsigned big-endian integer,
// modulo the count. That will not change in any release, so the result can be stored.
func (s *Set) Of(key string) int {
	if s.count < 1 {
		return 0
	}
	sum := sha256.Sum256([]byte(key))
	hash := binary.BigEndian.Uint64(sum[:])
	return int(hash % uint64(s.count))
}

// validate checks the arguments of New.
func (s *Set) validate() error {
	switch {
	case s.c == nil:
		return invalidf("coordinator is nil")
	case s.count < 1 || s.count > MaxCount:
		return invalidf("count is %d: must be 1 to %d", s.count, MaxCount)
	case s.name == "" || len(s.name) > MaxNameBytes:
		return invalidf("name has %d bytes: must be 1 to %d", len(s.name), MaxNameBytes)
	case !utf8.ValidString(s.name) || strings.ContainsRune(s.name, 0):
		return invalidf("name %q must be UTF-8 without zero bytes, or guards would refuse its leases", s.name)
	}
	return nil
}

func invalidf(format string, args ...any) error {
	return fmt.Errorf("partition: %w: %s", coordinator.ErrInvalid, fmt.Sprintf(format, args...))
}

func (s *Set) rosterKey() string { return s.name + "/roster" }

func (s *Set) keyPrefix() string { return s.name + "/partition/" }

// key returns the lock key of partition p.
func (s *Set) key(p int) string { return s.keyPrefix() + strconv.Itoa(p) }

// partitionAt is the inverse of key. It reports false for any other key.
func (s *Set) partitionAt(key string) (p int, ok bool) {
	p, err := strconv.Atoi(strings.TrimPrefix(key, s.keyPrefix()))
	return p, err == nil && p >= 0 && key == s.key(p)
}
