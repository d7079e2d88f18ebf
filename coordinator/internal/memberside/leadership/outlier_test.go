package leadership

import (
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

const ms = time.Millisecond

// run simulates members with the given local delay in each interval, and returns the intervals in
// which each changed its state. links holds each member's share of a round trip.
func run(intervals int, links []time.Duration, local func(member, interval int) time.Duration) map[int][]int {
	changes := map[int][]int{}
	var all []*OutlierDetector
	for range links {
		all = append(all, NewOutlierDetector(time.Second))
	}
	for interval := 1; interval <= intervals; interval++ {
		for i, d := range all {
			for j, peer := range all {
				if i != j && local(j, interval) != silent {
					d.Receive(statemachine.NodeID(j), peer.Sample())
					d.SetRoundTrip(statemachine.NodeID(j), links[i]+links[j])
				}
			}
		}
		for i, d := range all {
			was := d.Sample().Slow
			if d.EndInterval(local(i, interval)); d.Sample().Slow != was {
				changes[i] = append(changes[i], interval)
			}
		}
	}
	return changes
}

func TestOutlierDetector_Tolerate(t *testing.T) {
	for latency, wantSlow := range map[time.Duration]bool{4 * time.Second: false, 6 * time.Second: true} {
		d := NewOutlierDetector(time.Second)
		d.Tolerate(5 * time.Second)
		for range slowScore {
			d.Receive(2, LatencySample{Latency: ms})
			d.EndInterval(latency)
		}
		require.Equal(t, wantSlow, d.Sample().Slow, "latency %v", latency)
	}
}

// silent is the delay of a member that sends no reports.
const silent = 0

func TestOutlierDetector(t *testing.T) {
	delays := map[byte]time.Duration{'-': silent, '.': ms, 'a': 40 * ms, 'b': 200 * ms, 'S': 700 * ms, 'X': 3 * time.Second}
	type changes = map[int][]int
	repeat := strings.Repeat
	for name, c := range map[string]struct {
		members string // a word per member and a letter per interval; the last letter repeats
		link    time.Duration
		want    changes
	}{
		"one slow":             {"S . .", 0, changes{0: {5}}},
		"two slow":             {"S S .", 0, changes{0: {5}, 1: {5}}},
		"all slow":             {"S S S", 0, changes{}},
		"most of five slow":    {"S S S S .", 0, changes{}},
		"somewhat slower":      {"S b b", 0, changes{}},
		"slower but fast":      {"a . .", 0, changes{}},
		"slow link":            {". . .", 200 * ms, changes{0: {5}}},
		"hiccup":               {"XXXX. . .", 0, changes{}},
		"rare hiccups":         {repeat("S..", 99) + " . .", 0, changes{}},
		"frequent hiccups":     {repeat("S.", 9) + " . .", 0, changes{0: {17, 27}}},
		"brief improvement":    {"SSSSS.........S . .", 0, changes{0: {5}}},
		"hysteresis":           {"SSSSSa . .", 0, changes{0: {5}}},
		"relapse":              {"SSSSS..........SSSSS. . .", 0, changes{0: {5, 15, 20, 40}}},
		"much later":           {"SSSSS" + repeat(".", 695) + "SSSSS. . .", 0, changes{0: {5, 15, 705, 715}}},
		"one member remains":   {"SSSSS. .....SSSSSSSSSS.", 0, changes{0: {5, 15}}},
		"outdated reports":     {"S .- .-", 0, changes{}},
		"stall, no reports":    {"XXXXX. - -", 0, changes{0: {5, 15}}},
		"slow, one peer down":  {"S . -", 0, changes{0: {5}}},
		"peers also slow down": {"S .....S .....S", 0, changes{0: {5, 16}}},
	} {
		members := strings.Fields(c.members)
		links := make([]time.Duration, len(members))
		links[0] = c.link
		require.Equal(t, c.want, run(800, links, func(member, interval int) time.Duration {
			return delays[members[member][min(interval, len(members[member]))-1]]
		}), name)
	}
}

// Members that differ by a small factor stall with the same period, at different phases.
func TestOutlierDetector_SimilarMembersAreNeverSlow(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		stall, period, phases := 1+r.Int64N(int64(5*time.Second)), 1+r.IntN(6), r.Perm(7)
		require.Empty(t, run(100, make([]time.Duration, 2+r.IntN(6)), func(member, interval int) time.Duration {
			if (interval+phases[member])%period != 0 {
				return ms
			}
			return time.Duration(stall + r.Int64N(2*stall))
		}), "seed %d", seed)
	}
}
