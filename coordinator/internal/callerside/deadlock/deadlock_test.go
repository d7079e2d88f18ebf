package deadlock

import (
	"errors"
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// cluster runs the requests of named callers on three state machines.
type cluster struct {
	t        *testing.T
	machines map[statemachine.GroupID]*statemachine.Machine
	script   []string
	requests []*request
	byCaller map[string][]*request
	reads    int
	keysRead []string
}

type request struct {
	statemachine.Acquire
	caller string
	ref    statemachine.LeaseRef
}

// client is a process with a session in every group.
type client struct {
	owner   statemachine.Owner
	process statemachine.Process
}

// Callers belong to the first client, unless their name starts with X or Y. X has a name of its
// own, and Y is another process with the name of the first.
var clients = []client{
	{statemachine.Owner{1}, statemachine.Process{Client: "billing"}},
	{statemachine.Owner{2}, statemachine.Process{Client: "faulty"}},
	{statemachine.Owner{3}, statemachine.Process{Client: "billing"}},
}

func clientOf(caller string) client { return clients[1+strings.IndexByte("XY", caller[0])] }

// sessionOrder returns the clients in the order in which they open their sessions in a group. A
// session ID thus belongs to a different client in each group.
func sessionOrder(g statemachine.GroupID) []client {
	first := int(g) % len(clients)
	return slices.Concat(clients[first:], clients[:first])
}

func newCluster(t *testing.T, script ...string) *cluster {
	c := &cluster{t: t, machines: map[statemachine.GroupID]*statemachine.Machine{}, byCaller: map[string][]*request{}}
	for g := statemachine.GroupID(1); g <= 3; g++ {
		c.machines[g] = statemachine.New(statemachine.Bootstrap{Group: g})
		for i, cl := range sessionOrder(g) {
			c.machines[g].Apply(statemachine.Index(i+1), statemachine.Batch{Commands: []statemachine.Command{
				statemachine.OpenSession{Owner: cl.owner, Process: cl.process, MaxSessions: 100},
			}})
		}
	}
	c.run(script...)
	return c
}

// run executes steps of these forms:
//
//	CALLER CLAIM...    acquire, nested in the caller's leases
//	CALLER + CLAIM...  acquire the next group of an AcquireAll that is not nested
//	CALLER =NAME ...   acquire, and falsely claim to hold the leases of the caller NAME
//	CALLER =* ...      acquire, and claim to hold as many leases as possible, which do not exist
//	CALLER cancel      end the caller's last request
//	CALLER exit        end all of the caller's requests
//
// A claim is KEY (exclusive), KEY:r (shared) or KEY:N (N of 3 permits). The first letter
// of a key, a to c, selects its group.
func (c *cluster) run(script ...string) {
	for _, step := range script {
		c.script = append(c.script, step)
		words := strings.Fields(step)
		switch own := c.byCaller[words[0]]; words[1] {
		case "cancel":
			c.end(own[len(own)-1])
		case "exit":
			c.end(own...)
		case "+":
			c.acquire(words[0], words[2:], false)
		default:
			c.acquire(words[0], words[1:], true)
		}
	}
}

func (c *cluster) acquire(caller string, claims []string, nested bool) {
	r := &request{caller: caller, Acquire: statemachine.Acquire{Seq: statemachine.Seq(len(c.requests) + 1), Wait: true, TTL: time.Minute}}
	if other, ok := strings.CutPrefix(claims[0], "="); ok {
		claims = claims[1:]
		r.Holding = c.falseClaims(other)
		r.Nested = true
	}
	group := statemachine.GroupID(claims[0][0]-'a') + 1
	session := statemachine.SessionID(1 + slices.Index(sessionOrder(group), clientOf(caller)))
	r.ref = statemachine.LeaseRef{Group: group, Lease: statemachine.LeaseID{Session: session, Seq: r.Seq}}
	for _, claim := range claims {
		key, suffix, _ := strings.Cut(claim, ":")
		mode := statemachine.Exclusive
		if suffix == "r" {
			mode = statemachine.Shared
		} else if suffix != "" {
			mode, r.Permits, r.Capacity = statemachine.Semaphore, uint32(suffix[0]-'0'), 3
		}
		r.Claims = append(r.Claims, statemachine.Claim{Key: key, Mode: mode})
	}
	for _, outer := range c.byCaller[caller] {
		if c.held(outer) {
			r.Holding, r.Nested = append(r.Holding, outer.ref), nested
		}
	}
	c.requests, c.byCaller[caller] = append(c.requests, r), append(c.byCaller[caller], r)
	c.apply(r, r.Acquire)
	require.True(c.t, c.held(r) || c.waiting(r), "%v was rejected", claims)
}

func (c *cluster) end(requests ...*request) {
	for _, r := range requests {
		c.apply(r, statemachine.Cancel{Seq: r.Seq})
	}
}

// apply applies a command in the session of r.
func (c *cluster) apply(r *request, command statemachine.Command) {
	m := c.machines[r.ref.Group]
	index := m.Meta().Applied + 1
	m.Apply(index, statemachine.Batch{
		Session: r.ref.Lease.Session, Owner: clientOf(r.caller).owner,
		Number: statemachine.BatchNumber(index), Commands: []statemachine.Command{command},
	})
}

func (c *cluster) held(r *request) bool {
	_, ok := c.machines[r.ref.Group].Lease(r.ref.Lease)
	return ok
}

func (c *cluster) waiting(r *request) bool {
	_, ok := c.machines[r.ref.Group].Waiter(r.ref.Lease)
	return ok
}

func (c *cluster) read(g statemachine.GroupID, ids []statemachine.OwnedLease) ([]statemachine.WaitQueue, error) {
	c.reads++
	if c.machines[g] == nil {
		return nil, errors.New("unknown group")
	}
	require.LessOrEqual(c.t, len(ids), maxRead)
	queues := c.machines[g].WaitQueues(ids)
	for _, q := range queues {
		c.keysRead = append(c.keysRead, q.Key)
	}
	return queues, nil
}

func (c *cluster) request(ref statemachine.LeaseRef) *request { return c.requests[ref.Lease.Seq-1] }

// detect checks the caller's last request.
func (c *cluster) detect(caller string, read Read) []Step {
	return c.detectRequest(c.byCaller[caller][len(c.byCaller[caller])-1], read)
}

func (c *cluster) detectRequest(r *request, read Read) []Step {
	cycles, _ := Detect(clientOf(r.caller).owner, []Request{{r.ref, r.Holding}}, read)
	return cycles[r.ref]
}

// nestedRequests returns the nested requests, which must belong to the first client.
func (c *cluster) nestedRequests() (requests []Request) {
	for _, r := range c.requests {
		if r.Nested {
			requests = append(requests, Request{r.ref, r.Holding})
		}
	}
	return requests
}

// verdicts checks all nested requests and returns the cycles of the victims. The victims must be
// the same whether the requests are checked together or one by one, as in separate processes.
func (c *cluster) verdicts() (cycles [][]Step) {
	requests := c.nestedRequests()
	together, _ := Detect(clients[0].owner, requests, c.read)
	for _, r := range requests {
		cycle := together[r.Ref]
		alone := c.detectRequest(c.request(r.Ref), c.read)
		require.Len(c.t, cycle, len(alone), "request %v, script: %s", r.Ref, strings.Join(c.script, "; "))
		if cycle != nil {
			require.Equal(c.t, r.Ref, cycle[0].Request)
			cycles = append(cycles, cycle)
		}
	}
	return cycles
}

// deadlocked is the oracle. In a copy of the cluster, it releases every lease that no
// waiter lists until nothing changes. It returns the requests that still wait.
func (c *cluster) deadlocked() (stuck []statemachine.LeaseRef) {
	c = newCluster(c.t, c.script...)
	for changed := true; changed; {
		changed, stuck = false, nil
		var kept []statemachine.LeaseRef
		for _, r := range c.requests {
			if c.waiting(r) {
				stuck, kept = append(stuck, r.ref), append(kept, r.Holding...)
			}
		}
		for _, r := range c.requests {
			if c.held(r) && !slices.Contains(kept, r.ref) {
				c.end(r)
				changed = true
			}
		}
	}
	return stuck
}

// check compares the verdicts with the oracle and returns them.
func (c *cluster) check() [][]Step {
	stuck, cycles, script := c.deadlocked(), c.verdicts(), strings.Join(c.script, "; ")
	require.Equal(c.t, len(stuck) > 0, len(cycles) > 0, "deadlocked: %v, verdicts: %v, script: %s", stuck, cycles, script)
	victims := map[statemachine.LeaseRef]bool{}
	for _, cycle := range cycles {
		victims[cycle[0].Request] = true
	}
	for _, cycle := range cycles {
		for i, step := range cycle {
			hasKey := func(ref statemachine.LeaseRef) bool {
				return slices.ContainsFunc(c.request(ref).Claims, func(claim statemachine.Claim) bool { return claim.Key == step.Key })
			}
			require.Contains(c.t, stuck, step.Request, script)
			require.Equal(c.t, i == 0, victims[step.Request], "one victim per cycle: %s", script)
			require.True(c.t, hasKey(step.Request), script)
			if next := c.request(cycle[(i+1)%len(cycle)].Request); step.Held {
				require.True(c.t, slices.ContainsFunc(next.Holding, hasKey), script)
			} else {
				require.True(c.t, hasKey(next.ref) && next.Seq < step.Request.Lease.Seq, script)
			}
		}
	}
	return cycles
}

func TestDetect(t *testing.T) {
	// want lists each cycle as callers and the keys that they wait for, victim first.
	for _, tt := range []struct{ name, script, want string }{
		{"one group", "P a1; Q a2; P a2; Q a1", "Q a1, P a2"},
		{"three groups", "P a; Q b; R c; P b; Q c; R a", "Q c, R a, P b"},
		{"chain", "P a; Q b; R c; P b; Q c", ""},
		{"outermost lease", "P a; P c; Q b; P b; Q a", "P b, Q a"},
		{"separate cycles", "P a1; Q a2; P a2; Q a1; R b1; S b2; R b2; S b1", "Q a1, P a2; S b1, R b2"},
		{"bystanders", "P a; Q b; R c1; S c2; R b; T b; P b; Q a; S b", "P b, Q a"},
		{"concurrent requests of one caller", "P a; Q b; R c; P b; P c; Q a", "P b, Q a"},
		{"readers", "P a:r; Q b; P b; Q a:r", ""},
		{"writer between readers", "P a:r; Q b; W a; P b; Q a:r", "P b, Q a"},
		{"recursive reader behind a writer", "P a:r; W a; P a:r", "P a"},
		{"writer waits for every reader", "R a:r; P a:r; Q b; P b; Q a", "P b, Q a"},
		{"semaphore with a running holder", "P a:1; R a:2; Q b; P b; Q a:2", ""},
		{"semaphore with a holder that can finish", "P a:1; Q a:1; R a:1; Q a:1; P a:2", ""},
		{"semaphore with too few permits", "P a:2; R a:1; Q b; P b; Q a:2", "P b, Q a"},
		{"semaphore with a large request ahead", "P a:1; W a:3; Q b; P b; Q a:1", "P b, Q a"},
		{"semaphore exhausted by waiters", "P a:1; Q a:1; R a:1; P a:1; Q a:1; R a:1", "R a"},
		{"semaphore behind another deadlock", "P c:1; Q c:2; Q a1; R a2; Q a2; R a1; P c:1", "R a1, Q a2"},
		{"key reserved by a multi-key request", "P a1; M a1 a2; P a2", "P a2, M a1"},
		{"queued request is not the victim", "P a1; Q b1; M c; M b1 b2; P b2; Q a1", "P b2, M b1, Q a1"},
		{"AcquireAll is not the victim", "P b; M a; M + b; P a", "P a, M b"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			c := newCluster(t, strings.Split(tt.script, ";")...)
			var got []string
			for _, cycle := range c.check() {
				var steps []string
				for _, step := range cycle {
					require.Equal(t, clients[0].process, step.Process)
					steps = append(steps, c.request(step.Request).caller+" "+step.Key)
				}
				got = append(got, strings.Join(steps, ", "))
			}
			require.Equal(t, tt.want, strings.Join(got, "; "))
		})
	}
}

// randomStep runs one step of a random caller. If ordered is set, each request has one key,
// and callers nest keys in increasing order.
func (c *cluster) randomStep(random *rand.Rand, groups int, ordered bool) {
	caller := string(rune('P' + random.Intn(7)))
	own := c.byCaller[caller]
	group, keys, suffixes := 'a'+random.Intn(groups), []int{1, 2, 3}, []string{"", ":r", ":r"}
	if random.Intn(3) == 0 {
		keys, suffixes = []int{4, 5}, []string{fmt.Sprint(":", max(1, random.Intn(4)))}
	}
	for len(keys) > 1 && (ordered || random.Intn(4) > 0) {
		i := random.Intn(len(keys))
		keys = slices.Delete(keys, i, i+1)
	}
	var claims []string
	for _, key := range keys {
		claims = append(claims, fmt.Sprintf("%c%d%s", group, key, suffixes[random.Intn(len(suffixes))]))
	}
	holdsFrom := func(key string) bool {
		return slices.ContainsFunc(own, func(r *request) bool { return c.held(r) && r.Claims[0].Key >= key })
	}
	switch {
	case random.Intn(10) == 0:
		c.run(caller + " exit")
	case slices.ContainsFunc(own, c.waiting) && random.Intn(8) > 0, ordered && holdsFrom(claims[0][:2]):
	case !holdsFrom(claims[0][:1]) && random.Intn(2) == 0:
		c.run(caller + " + " + strings.Join(claims, " "))
	default:
		c.run(caller + " " + strings.Join(claims, " "))
	}
}

func TestDetect_MatchesOracle(t *testing.T) {
	seed := int64(testutil.Seed(t))
	random := rand.New(rand.NewSource(seed))
	victims := 0
	for i := range testutil.ByTier(500, 1000, 30_000) {
		c, groups, ordered := newCluster(t), 1+random.Intn(3), i%5 == 0
		for range 5 + random.Intn(30) {
			c.randomStep(random, groups, ordered)
		}
		for cycles := c.check(); len(cycles) > 0; cycles = c.check() {
			require.False(t, ordered, "consistent nesting was refused: %q", c.script)
			c.run(c.request(cycles[0][0].Request).caller + " exit")
			victims++
		}
	}
	require.Positive(t, victims)
}

// Q stops waiting for P before R starts waiting for Q, so the cycle never exists.
func TestDetect_PhantomCycle(t *testing.T) {
	start := func() (*cluster, Read) {
		c := newCluster(t, "P a", "Q b", "R c", "Q a", "P c")
		return c, func(g statemachine.GroupID, ids []statemachine.OwnedLease) ([]statemachine.WaitQueue, error) {
			if c.reads == 1 {
				c.run("Q cancel", "R b")
			}
			return c.read(g, ids)
		}
	}
	c, read := start()
	p := c.byCaller["P"][1]
	requests := []Request{{p.ref, p.Holding}}
	firstReading := collect(clients[0].owner, requests, func(g statemachine.GroupID, ids []statemachine.OwnedLease) []statemachine.WaitQueue {
		queues, _ := read(g, ids)
		return queues
	})
	cycles, _ := firstReading.victimsAmong(requests)
	require.Len(t, cycles[p.ref], 3)
	c, read = start()
	require.Nil(t, c.detect("P", read))
}

func TestDetect_ReadError(t *testing.T) {
	for failAt := range 4 {
		c := newCluster(t, "P a", "Q b", "P b", "Q a")
		require.Nil(t, c.detect("P", func(g statemachine.GroupID, ids []statemachine.OwnedLease) ([]statemachine.WaitQueue, error) {
			if c.reads == failAt {
				c.reads++
				return nil, errors.New("unavailable")
			}
			return c.read(g, ids)
		}))
	}
}

// The steps in each are repeated for 3,000 callers. P then checks its request.
func TestDetect_ManyWaiters(t *testing.T) {
	for _, tt := range []struct {
		name, before, each, after string
		steps, maxReads           int
	}{
		{"plain", "P a; Q b", "W# a", "P b; Q a", 2, 4},
		{"truncated", "P a; Q b; P b; Q a", "W# c#; W# cc#; W# a", "R a", 2, 8},
		{"nested ahead", "P a; Q b", "W# c#; W# a", "P b; Q a", 2, 8},
		{"multi-key ahead", "P a; Q b", "W# a a#", "P b; Q a", 2, 8},
		{"multi-key without a deadlock", "P a:1; R a:2", "W# a:1 a#:1", "P a:1", 0, 3},
	} {
		t.Run(tt.name, func(t *testing.T) {
			start := testutil.CPUTime()
			c := newCluster(t, strings.Split(tt.before, ";")...)
			for i := range 3000 {
				c.run(strings.Split(strings.ReplaceAll(tt.each, "#", fmt.Sprint(i)), ";")...)
			}
			c.run(strings.Split(tt.after, ";")...)
			built := testutil.CPUTime()
			require.Len(t, c.detect("P", c.read), tt.steps)
			// Building the queue takes linear time, so this detects quadratic work on any machine.
			require.Less(t, testutil.CPUTime()-built, 10*(built-start)+100*time.Millisecond)
			require.LessOrEqual(t, c.reads, tt.maxReads)
		})
	}
}

// Many readers of a wait for b, and as many readers of b wait for a. An edge from each waiter to
// each keeper would make the graph quadratic.
func TestWaitsFor_GrowsLinearly(t *testing.T) {
	const readers, maxEdgesPerWaiter = 100, 2
	c := newCluster(t)
	for i := range readers {
		c.run(fmt.Sprintf("P%d a:r", i), fmt.Sprintf("Q%d b:r", i))
	}
	for i := range readers {
		c.run(fmt.Sprintf("P%d b", i), fmt.Sprintf("Q%d a", i))
	}
	requests := c.nestedRequests()
	g := collect(clients[0].owner, requests, func(group statemachine.GroupID, ids []statemachine.OwnedLease) []statemachine.WaitQueue {
		queues, err := c.read(group, ids)
		require.NoError(t, err)
		return queues
	})
	cycles, _ := g.victimsAmong(requests)
	require.Len(t, cycles, 1)
	edges := slices.Concat(g.waitsFor()...)
	require.LessOrEqual(t, len(edges), maxEdgesPerWaiter*len(requests))
}

// One read of all the leases would exceed the limit on a group's result.
func TestDetect_LongCycleInOneGroup(t *testing.T) {
	const callers = 4000
	c := newCluster(t)
	for i := range callers {
		c.run(fmt.Sprintf("W%d a%d", i, i))
	}
	for i := range callers {
		c.run(fmt.Sprintf("W%d a%d", i, (i+1)%callers))
	}
	cycles, _ := Detect(clients[0].owner, c.nestedRequests(), c.read)
	require.Equal(t, 1, len(cycles))
}
