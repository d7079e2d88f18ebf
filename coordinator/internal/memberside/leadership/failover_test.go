package leadership

import (
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
)

const (
	electionMillis = 1000
	waitMillis     = 125 // see waitDivisor
	firstTerm      = 5
)

// model runs Detectors on a model of Raft's election that has no election timeout. Time
// advances in milliseconds.
type model struct {
	*rand.Rand
	now       int
	events    map[int][]func()
	replicas  map[catalog.ReplicaID]*replica
	followers []*replica // voters, in random order
	learner   *replica
	quorum    int
	campaigns map[uint64]int // by term
	elected   bool
	senders   map[*replica]bool // of reports
}

type replica struct {
	FailoverState
	*Failover
	dead      bool
	busyUntil int // has unapplied entries until then
	vote      catalog.ReplicaID
}

// simulate runs scenario for many seeds, with 3 to 7 voters and a learner. The scenario
// returns a description of its failure, or "".
func simulate(t *testing.T, scenario func(*model) string) {
	for seed := range uint64(testutil.ByTier(300, 300, 10_000)) {
		m := &model{Rand: rand.New(rand.NewPCG(seed, 0)), events: map[int][]func(){}, replicas: map[catalog.ReplicaID]*replica{}, campaigns: map[uint64]int{}}
		var ids []catalog.ReplicaID
		for _, i := range m.Perm(4 + m.IntN(5)) {
			ids = append(ids, catalog.ReplicaID(i+1))
		}
		voters := ids[:len(ids)-1]
		for _, id := range ids[1:] {
			m.replicas[id] = &replica{Failover: NewFailover(id), FailoverState: FailoverState{
				ElectionTimeout: electionMillis * time.Millisecond,
				Leader:          Leader{ids[0], firstTerm, m.time()}, Term: firstTerm, Voters: voters,
				Log: Position{firstTerm - m.Uint64N(4)/3, 10 + m.Uint64N(2)},
			}}
			if m.learner = m.replicas[id]; len(m.followers) < len(voters)-1 {
				m.followers = append(m.followers, m.replicas[id])
			}
		}
		m.quorum, m.senders = len(voters)/2+1, map[*replica]bool{}
		require.Empty(t, scenario(m), "seed %d, %d voters", seed, len(voters))
		require.False(t, m.senders[m.learner], "seed %d: the learner sent a report", seed)
	}
}

func (m *model) time() time.Time { return time.UnixMilli(int64(m.now)) }

// soon calls fn within 4 ms, unless r is nil or dead.
func (m *model) soon(r *replica, fn func()) {
	if at := m.now + 1 + m.IntN(4); r != nil && !r.dead {
		m.events[at] = append(m.events[at], fn)
	}
}

func (m *model) disconnect(replicas ...*replica) {
	for _, r := range replicas {
		m.soon(r, func() { r.Down = m.time() })
	}
}

func (m *model) run(millis int) {
	for range millis {
		m.now++
		for _, fn := range m.events[m.now] {
			fn()
		}
		for _, r := range m.followers {
			m.step(r)
		}
		m.step(m.learner)
	}
}

func (m *model) step(r *replica) {
	a := r.Step(m.time(), r.FailoverState)
	for _, id := range a.SendTo {
		m.senders[r] = true
		report := a.Suspicion
		m.soon(m.replicas[id], func() { m.replicas[id].Receive(m.time(), r.self, report) })
	}
	if term := a.Suspicion.Term; a.Campaign {
		m.soon(r, func() {
			if term == r.Term && r.vote != r.self && m.now >= r.busyUntil {
				m.campaign(r)
			}
		})
	}
}

func (m *model) campaign(c *replica) {
	c.Term, c.vote = c.Term+1, c.self
	term, log, votes := c.Term, c.Log, 1
	m.campaigns[term]++
	for _, r := range m.followers {
		m.soon(r, func() {
			if term > r.Term {
				r.Term, r.vote = term, 0
			}
			if term < r.Term || r.vote != 0 || log.Term < r.Log.Term || log.Term == r.Log.Term && log.Index < r.Log.Index {
				return
			}
			r.vote = c.self
			if votes++; votes == m.quorum {
				m.elected = true
				for _, r := range m.followers {
					m.soon(r, func() { r.Leader, r.Term, r.Down = Leader{c.self, term, m.time()}, term, time.Time{} })
				}
			}
		})
	}
}

func TestFailover_DeadLeaderIsReplaced(t *testing.T) {
	simulate(t, func(m *model) string {
		deadline, lateEntries := 35, m.IntN(2) == 0
		wait := 0 // in each election, for a dead voter that seems reachable
		var unreachable []catalog.ReplicaID
		for _, r := range m.followers[m.quorum:] {
			if r.dead = m.IntN(3) == 0; r.dead && m.IntN(2) == 0 {
				unreachable = append(unreachable, r.self)
			} else if r.dead {
				wait = waitMillis
			}
		}
		for _, r := range m.followers {
			r.Unreachable, r.busyUntil = unreachable, m.IntN(20)
			if lateEntries {
				deadline = 120 + wait // includes a second election, with its own wait
				m.soon(r, func() {
					if entries := m.Uint64N(3); r.Term == firstTerm { // Raft rejects them in a later term
						r.Log.Index += entries
					}
				})
			}
		}
		m.disconnect(m.learner)
		m.disconnect(m.followers...)
		if m.run(deadline + wait); !m.elected {
			return fmt.Sprintf("no leader after %d ms; campaigns: %v", m.now, m.campaigns)
		}
		m.run(2 * waitMillis)
		// A second election is allowed only if the first ranking was outdated.
		if c := m.campaigns; c[firstTerm+1] > 1 || c[firstTerm+2] > 1 || len(c) > 2 || len(c) > 1 && !lateEntries {
			return fmt.Sprint("too many campaigns: ", c)
		}
		return ""
	})
}

// One voter has received one more ping from the leader than the others; see shouldCampaign.
func TestFailover_CampaignWaitsForLateVoter(t *testing.T) {
	const jitter = 45 * time.Millisecond // 5% of three round trips of 300 ms
	lag := protocol.PingInterval(electionMillis*time.Millisecond) + jitter
	simulate(t, func(m *model) string {
		m.disconnect(m.followers[1:]...)
		m.run(int(lag.Milliseconds()))
		early := len(m.campaigns)
		m.disconnect(m.followers[0])
		m.run(waitMillis)
		if early > 0 || !m.elected {
			return fmt.Sprintf("%d campaigns without the late voter; elected: %v", early, m.elected)
		}
		return ""
	})
}

// In each case, one voter less than a majority finds the leader down. The evidence of
// another voter must not count.
func TestFailover_HealthyLeaderIsKept(t *testing.T) {
	for name, prepare := range map[string]func(m *model, other *replica){
		"minority": func(*model, *replica) {},
		"learner":  func(m *model, _ *replica) { m.disconnect(m.learner) },
		"leader not listed as a voter": func(m *model, _ *replica) {
			for _, r := range m.followers {
				r.Voters = r.Voters[1:]
			}
		},
		"reconnected": func(m *model, other *replica) {
			m.disconnect(other)
			m.run(10)
			other.Down = time.Time{}
			m.run(electionMillis/10 + 5)
		},
		"closed long ago": func(m *model, other *replica) {
			other.Down = m.time()
			m.now += electionMillis
		},
		"closed before the election": func(m *model, other *replica) { other.Down = m.time().Add(-time.Millisecond) },
		"other term": func(m *model, other *replica) {
			other.Term, other.Leader.Term = firstTerm-1, firstTerm-1
			m.disconnect(other)
		},
		"other leader": func(m *model, other *replica) {
			other.Leader.ID, other.Leader.Term = 99, firstTerm-1
			m.disconnect(other)
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(m *model) string {
				prepare(m, m.followers[0])
				m.disconnect(m.followers[1:m.quorum]...)
				if m.run(2 * waitMillis); len(m.campaigns) > 0 || len(m.senders) == 0 {
					return fmt.Sprintf("%d senders; campaigns: %v", len(m.senders), m.campaigns)
				}
				return ""
			})
		})
	}
}

func TestFailover_StarvedElectionGetsTimeToFinish(t *testing.T) {
	const delay = time.Second
	start := time.Now()
	s := FailoverState{
		ElectionTimeout: 5 * delay,
		SchedulingDelay: delay,
		Leader:          Leader{ID: 1, Term: firstTerm, Since: start},
		Down:            start,
		Term:            firstTerm + 1, // replica 3 campaigns
		Voters:          []catalog.ReplicaID{1, 2, 3},
	}
	d := NewFailover(2)
	require.Zero(t, d.Step(start, s))
	require.Zero(t, d.Step(start.Add(3*delay), s), "the request, the vote and the first heartbeat are each delayed")
	require.NotEmpty(t, d.Step(start.Add(4*delay), s).SendTo)
}
