package clustersim

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/member"
)

// plan is the part of a run that is chosen before it starts.
type plan struct {
	settings
	rounds []plannedRound
}

// plannedRound has its own seed, and so has each of its faults. Omitting a fault therefore does not
// change what the others draw.
type plannedRound struct {
	seed   uint64
	faults []plannedFault
	loss   int // the number of the loss of acknowledged state that follows the round, or 0; see loseData
}

type plannedFault struct {
	faultKind
	number int // counts from 1 throughout the plan
}

type settings struct {
	Members, Clients, Groups, Replicas int
	Spares                             int // at first
	Zones                              int // 0 if the members have none
	Workers                            int // per process
	ElectionTimeout, TTL               time.Duration
	Pace                               time.Duration // see history.Process
	LinkDelay                          time.Duration // the longest on a healthy link
	WriteDelay                         time.Duration // the longest on a healthy disk
	SnapshotEntries                    uint64        // 0 selects the production interval
	TLS                                bool
	Ephemeral                          bool // otherwise the storage is persistent
	Allowed                            []avoidedHistory
}

const maxMembers = 7

func newRand(seed, stream uint64) *rand.Rand { return rand.New(rand.NewPCG(seed, stream)) }

// newPlan returns an error if in has an unknown name or number.
func newPlan(in input) (p plan, err error) {
	rng := newRand(in.seed, 0)
	p.settings = newSettings(rng)
	p.Allowed, err = parseNames(in.allow, avoidedHistories)
	if err != nil {
		return p, fmt.Errorf("-allow: %w", err)
	}
	kinds, err := parseNames(in.faults, slices.Concat(faultKinds, deploymentFaults))
	if err != nil {
		return p, fmt.Errorf("-fault: %w", err)
	}
	if kinds == nil {
		// A run with few kinds of fault repeats and combines them more often.
		kinds = history.Shuffled(rng, faultKinds)[:2+rng.IntN(len(faultKinds)-1)]
		for range 1 + len(kinds)/3 {
			kinds = append(kinds, history.Pick(rng, deploymentFaults...))
		}
		kinds = append(kinds, rollout)
	}

	grows := p.Members == 1 && rng.IntN(3) > 0
	number := 0
	for i := range p.roundCount() {
		round := plannedRound{seed: rng.Uint64()}
		faults := pickFaults(rng, kinds)
		if grows && i == 0 {
			faults = []faultKind{growth}
		}
		for _, k := range faults {
			number++
			if !slices.Contains(in.without, number) {
				round.faults = append(round.faults, plannedFault{k, number})
			}
		}
		if rng.IntN(10) == 0 {
			number++
			if !slices.Contains(in.without, number) {
				round.loss = number
			}
		}
		if round.faults != nil || round.loss != 0 {
			p.rounds = append(p.rounds, round)
		}
	}
	if len(in.without) > 0 && (slices.Min(in.without) < 1 || slices.Max(in.without) > number) {
		return p, fmt.Errorf("-without: seed %d has the faults 1 to %d", in.seed, number)
	}
	return p, nil
}

// parseNames returns the values that a comma-separated list names. Hyphens stand for spaces.
func parseNames[T any](list string, all []T) (values []T, err error) {
	if list == "" {
		return nil, nil
	}
	var names []string
	for _, value := range all {
		names = append(names, strings.ReplaceAll(fmt.Sprint(value), " ", "-"))
	}
	for name := range strings.SplitSeq(list, ",") {
		i := slices.Index(names, name)
		if i < 0 {
			return nil, fmt.Errorf("unknown name %q; choose from %s", name, strings.Join(names, ", "))
		}
		values = append(values, all[i])
	}
	return values, nil
}

// pickFaults returns the faults of a round. Half of the rounds have only one, because only then is
// it known which processes must keep working.
func pickFaults(rng *rand.Rand, kinds []faultKind) []faultKind {
	const maxFurtherFaults = 4
	faults := []faultKind{history.Pick(rng, kinds...)}
	further := slices.DeleteFunc(slices.Clone(kinds), func(k faultKind) bool { return k.target == healthyCluster })
	changes := slices.DeleteFunc(slices.Clone(kinds), func(k faultKind) bool { return !k.changesMembership() })
	if len(further) == 0 || rng.IntN(2) == 0 {
		return faults
	}
	for range 1 + rng.IntN(maxFurtherFaults) {
		if rng.IntN(6) == 0 {
			faults = append(faults, earlyHeal)
		}
		// Few kinds change the membership, so two of them would otherwise rarely meet.
		if slices.ContainsFunc(faults, faultKind.changesMembership) && rng.IntN(2) == 0 {
			faults = append(faults, history.Pick(rng, changes...))
		} else {
			faults = append(faults, history.Pick(rng, further...))
		}
	}
	return faults
}

// faultNumbers returns the numbers that the flag -without can still omit.
func (p plan) faultNumbers() (numbers []int) {
	for _, round := range p.rounds {
		for _, f := range round.faults {
			numbers = append(numbers, f.number)
		}
		if round.loss != 0 {
			numbers = append(numbers, round.loss)
		}
	}
	return numbers
}

// roundCount gives large clusters fewer rounds, so that all seeds take a similar real time.
func (p plan) roundCount() int {
	if p.Groups > member.DefaultGroups || p.Members+p.Spares > 5 {
		return 3
	}
	return 6
}

// validSize rounds size up to a multiple of replicas, or down if that exceeds maxMembers.
func validSize(size, replicas int) int {
	if replicas == 0 {
		return size
	}
	sets := (size + replicas - 1) / replicas
	return replicas * min(sets, maxMembers/replicas)
}

// newSettings favors small layouts, which reach the same paths in less real time.
func newSettings(rng *rand.Rand) settings {
	const defaultTTLElections = coordinator.DefaultTTL / member.DefaultElectionTimeout
	p := settings{
		Members:         history.Pick(rng, 1, 1, 1, 3, 3, 3, 3, 3, 3, 4, 4, 5, 6, maxMembers),
		Spares:          history.Pick(rng, 0, 0, 1, 2, maxSpares),
		Clients:         1 + rng.IntN(3),
		Groups:          history.Pick(rng, 1, 1, 2, 2, 3, member.DefaultGroups, member.DefaultGroups, member.DefaultGroups),
		Workers:         1 + rng.IntN(2),
		ElectionTimeout: history.Pick(rng, time.Second, time.Second, 2*time.Second, 5*time.Second),
		LinkDelay:       history.Pick(rng, time.Millisecond, time.Millisecond, 20*time.Millisecond),
		WriteDelay:      history.Pick(rng, 100*time.Microsecond, 1450*time.Microsecond, 5*time.Millisecond, 5*time.Millisecond), // with the second, only some writes run in the background
		SnapshotEntries: history.Pick[uint64](rng, 30, 200, 0),
	}
	p.TLS = rng.IntN(3) == 0
	if rng.IntN(20) == 0 {
		p.Groups = history.Pick(rng, 8, 16, 32)
	}
	p.Replicas = history.Pick(rng, 0, 3, 3, 5)
	if p.Replicas > p.Members {
		p.Replicas = 0
	}
	p.Members = validSize(p.Members, p.Replicas)
	p.Zones = history.Pick(rng, 0, 0, 2, 3, 3, 4)
	p.TTL = defaultTTLElections * p.ElectionTimeout
	p.Pace = p.TTL / history.Pick[time.Duration](rng, 3, 10, 30)
	// Every call costs real time on every replica, so large clusters get slower workers.
	const smallLoad = 15 // five workers and three replicas
	load := (p.Members + p.Spares + p.Clients) * p.Workers * cmp.Or(p.Replicas, p.Members)
	p.Pace = min(p.Pace*time.Duration(max(load, smallLoad))/smallLoad, p.TTL/2)
	p.Ephemeral = rng.IntN(4) == 0
	return p
}

// maxTTL allows the longest TTL that the workload requests.
func (p plan) maxTTL() time.Duration { return 2 * p.TTL }

// progressTimeout bounds each wait for the cluster to make progress. It allows for the wait
// that follows a recovery, or for the expiry of a lease and its delays.
func (p plan) progressTimeout() time.Duration { return 8 * p.TTL }

// recoveryWait is how long a new cluster grants nothing.
func (p plan) recoveryWait() time.Duration { return inBubbleTime(p.maxTTL()) }

// healingTimeout bounds an automatic recovery. With the default settings, it is 150 seconds.
func (p plan) healingTimeout() time.Duration {
	const slackElections = 27
	return catalog.RetireAfter + p.recoveryWait() + slackElections*p.ElectionTimeout
}

// filter returns the elements of all for which keep returns true.
func filter[T any](all []T, keep func(T) bool) []T {
	return slices.DeleteFunc(slices.Clone(all), func(one T) bool { return !keep(one) })
}

// without returns the elements of all that differ from one.
func without[T comparable](all []T, one T) []T {
	return slices.DeleteFunc(slices.Clone(all), func(other T) bool { return other == one })
}
