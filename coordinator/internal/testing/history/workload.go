package history

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/callerside/router"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/token"
)

// This file makes random lock calls and checks their results. The cluster
// simulation and the torture test share it.
//
// Each [Worker] acquires keys, uses them to access a fenced [Register], and records its
// calls for Check. It reports what a history cannot show: an error that a call
// does not document, an invalid request that is not refused, a lease that is held although
// its token is stale, and a Watch that goes backwards.

// Process is the state that the workers of one process share.
type Process struct {
	Name        string // unique, even across restarts
	Coordinator *coordinator.Coordinator
	Counters    *Counters
	// WaitRunning blocks while the process is paused. Workers call it before they use a lease.
	WaitRunning func()
	// Report receives each violation. Workers call it concurrently.
	Report func(violation string)

	TTL, MinTTL time.Duration // the default TTL, and the shortest that the cluster allows
	MaxTTL      time.Duration // Config.MaxTTL, or zero if it is not known
	Pace        time.Duration // the longest sleep between two steps of a worker

	AllFeatures bool // use all lock modes and options, not only exclusive locks
	LongHolds   bool // hold some leases for up to two TTLs
	Admin       bool // the process may revoke

	CertificateExpires bool // the process may start with a certificate that expires during the run

	Stopping atomic.Bool // calls may fail with ErrClosed
	Crashed  atomic.Bool // the process is dead, so its leases must not be released
	// Overloading is set while a client also makes more calls than the cluster can commit. Their
	// releases wait behind later acquires, so their leases can use up the client's quota.
	Overloading atomic.Bool
	// ShutdownDeadline is set if Shutdown is called while workers run. It is the deadline of that
	// call.
	ShutdownDeadline atomic.Pointer[time.Time]

	names atomic.Uint64
}

func (p *Process) report(format string, args ...any) {
	p.Report(p.Name + ": " + fmt.Sprintf(format, args...))
}

// isExpectedRejection reports whether err results from this history, in which even blocking calls
// fail at once; see coordinator.Connect:
//
//  1. A client starts, but a fault delays its first connection.
//  2. Its certificate expires.
//  3. The seeds reject it.
//
// ErrPeerRejected alone does not show that. A client that has connected must wait for a new
// certificate, and meanwhile all its ErrUnavailable errors match ErrPeerRejected too.
func (p *Process) isExpectedRejection(err error) bool {
	return p.CertificateExpires && errors.Is(err, router.ErrRejected) && errors.Is(err, coordinator.ErrPeerRejected)
}

// Counters counts events that the history does not show.
type Counters struct {
	Watched atomic.Uint64 // states yielded by Watch
	Nested  atomic.Uint64 // nested acquires that succeeded
	Invalid atomic.Uint64 // invalid requests that were refused
}

// Register is the resource that the locks protect: one fenced value per key. Its methods
// return token.ErrStale for a stale token.
type Register interface {
	Read(key string, t token.Token) (string, error)
	Write(key string, t token.Token, value string) error
}

// Keys are the keys for which workers compete. Create them with [NewKeys].
type Keys struct {
	Watched []string // one ordinary key and one semaphore

	// A multi-key request stays within one set, so that a long hold does not block all
	// workers.
	sets       [][]string
	semaphores []string
	nested     []string // two keys that workers lock in either order
}

// NewKeys derives keys from tags, which are results of [KeyPerGroup]. round selects the
// groups of the semaphores, the nested keys and the watched keys.
func NewKeys(tags []string, round int) Keys {
	var k Keys
	for set := range slices.Chunk(tags, 2) {
		if len(k.sets) < 2 {
			set = append(set, set[0]+"b") // same hash tag, so same group
		}
		k.sets = append(k.sets, set)
	}
	first := tags[round%len(tags)]
	second := tags[(round+1)%len(tags)]
	k.semaphores = []string{first + "sem1", second + "sem2"}
	k.nested = []string{first + "nested1", second + "nested2"}
	k.Watched = []string{first, k.semaphores[1]}
	return k
}

// KeyPerGroup returns one key in each group, in the order of the groups. Each key is a hash
// tag, such as "{prefix.3}", so appending a suffix gives another key in the same group.
func KeyPerGroup(prefix string, groups int) (keys []string) {
	for i := 0; len(keys) < groups; i++ {
		if key := fmt.Sprintf("{%s.%d}", prefix, i); int(protocol.GroupOf(key, groups)) == len(keys)+1 {
			keys = append(keys, key)
		}
	}
	return keys
}

// Pick returns a random element of from.
func Pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

// UpTo returns a random duration in [0, d).
func UpTo(rng *rand.Rand, d time.Duration) time.Duration { return time.Duration(rng.Int64N(int64(d))) }

// Shuffled returns the elements of s in random order.
func Shuffled[T any](rng *rand.Rand, s []T) []T {
	s = slices.Clone(s)
	rng.Shuffle(len(s), func(i, j int) { s[i], s[j] = s[j], s[i] })
	return s
}
