package clustersim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/coordinator/member"
)

// plan is the part of a run that is chosen before it starts.
type plan struct {
	Members, Clients, Groups, Replicas int
	Zones                              int  // 0 if the members have none
	Grows                              bool // a sole member gets peers in the first round
	Workers                            int  // per process
	ElectionTimeout, TTL               time.Duration
	Pace                               time.Duration // see workload.Process
	LinkDelay                          time.Duration // the longest on a healthy link
	WriteDelay                         time.Duration // the longest on a healthy disk
	SnapshotEntries                    uint64        // 0 selects the production interval
	TLS                                bool
	SharedCertificate                  bool // with TLS, all members have the identity transport.AnyNode
	Rounds                             int
	Faults                             []faultKind
}

const maxMembers = 7

// newPlan favors small layouts, which reach the same paths in less real time.
func newPlan(rng *rand.Rand) plan {
	const defaultTTLElections = coordinator.DefaultTTL / member.DefaultElectionTimeout
	p := plan{
		Members:         workload.Pick(rng, 1, 1, 1, 3, 3, 3, 3, 3, 3, 4, 4, 5, 6, maxMembers),
		Clients:         1 + rng.IntN(3),
		Groups:          workload.Pick(rng, 1, 1, 2, 2, 3, member.DefaultGroups, member.DefaultGroups, member.DefaultGroups),
		Workers:         1 + rng.IntN(2),
		ElectionTimeout: workload.Pick(rng, time.Second, time.Second, 2*time.Second, 5*time.Second),
		LinkDelay:       workload.Pick(rng, time.Millisecond, time.Millisecond, 20*time.Millisecond),
		WriteDelay:      workload.Pick(rng, 100*time.Microsecond, 5*time.Millisecond),
		SnapshotEntries: workload.Pick[uint64](rng, 30, 200, 0),
		Rounds:          12,
	}
	p.TLS = rng.IntN(3) == 0
	p.SharedCertificate = p.TLS && rng.IntN(2) == 0
	p.Grows = p.Members == 1 && rng.IntN(3) > 0
	if p.Members > 4 {
		p.Rounds = 6
	}
	if rng.IntN(20) == 0 {
		p.Groups = workload.Pick(rng, 8, 16, 64)
		p.Rounds = 3
	}
	p.Replicas = workload.Pick(rng, 0, 3, 3, 5)
	if p.Replicas > p.Members {
		p.Replicas = 0
	}
	p.Zones = workload.Pick(rng, 0, 0, 2, 3, 3, 4)
	p.TTL = defaultTTLElections * p.ElectionTimeout
	p.Pace = p.TTL / workload.Pick[time.Duration](rng, 3, 10, 30)
	// Every call costs real time on every replica, so large clusters get slower workers.
	const smallLoad = 15 // five workers and three replicas
	load := (p.Members + p.Clients) * p.Workers * cmp.Or(p.Replicas, p.Members)
	p.Pace = min(p.Pace*time.Duration(max(load, smallLoad))/smallLoad, p.TTL/2)

	// A run with few kinds of fault repeats and combines them more often.
	p.Faults = workload.Shuffled(rng, faultKinds)[:2+rng.IntN(len(faultKinds)-1)]
	if *onlyFault != "" {
		p.Faults = []faultKind{faultNamed(*onlyFault)}
	}
	return p
}

// faultNamed returns the kind of fault that the -fault flag names.
func faultNamed(name string) faultKind {
	for _, k := range faultKinds {
		if strings.ReplaceAll(k.name, " ", "-") == name {
			return k
		}
	}
	panic(fmt.Sprintf("unknown -fault %q: see faultKinds", name))
}

// maxTTL allows the longest TTL that the workload requests.
func (p plan) maxTTL() time.Duration { return 2 * p.TTL }

// progressTimeout bounds each wait for the cluster to make progress. It allows for the wait
// that follows a recovery, or for the expiry of a lease and its delays.
func (p plan) progressTimeout() time.Duration { return 8 * p.TTL }

// without returns the elements of all that differ from one.
func without[T comparable](all []T, one T) []T {
	return slices.DeleteFunc(slices.Clone(all), func(other T) bool { return other == one })
}
