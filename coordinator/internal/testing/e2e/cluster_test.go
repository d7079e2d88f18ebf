//go:build unix

package e2e

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// nodeID is the number by which the harness knows a process across its restarts. The cluster sees
// it only in the process's name. As in production, each empty data directory draws a random
// coordinator.NodeID.
type nodeID uint64

func (id nodeID) name() string { return fmt.Sprintf("node-%d", id) }

// maxMembers is the highest ID of a member or spare. The IDs of clients follow it.
const maxMembers = 6

// cluster is a set of members, spares and clients, each in its own process. Its
// methods fail the test on error and must be called from the test goroutine.
type cluster struct {
	// Settings. A change takes effect the next time a node starts.
	config   NodeConfig        // nodeConfig fills in the per-node fields
	addrs    map[nodeID]string // for every possible member
	proxies  map[link]*proxy   // links without a proxy connect directly
	startCmd func(*exec.Cmd) error

	t         *testing.T
	rng       *rand.Rand
	dir       string
	ids       []nodeID // of the members and spares
	clients   []nodeID
	size      int      // the number of members that the cluster should have
	admin     *process // a client without workers or faults; see startAdmin
	adminTLS  transport.TLS
	clientTLS transport.TLS
	tls       map[nodeID]transport.TLS
	running   map[nodeID]*process
	samples   map[*process]Sample // the latest of each process, including exited ones
	register  *Register
	round     int
}

// link identifies the connections that one node dials to another.
type link struct{ from, to nodeID }

// newCluster returns a cluster of three members, none of which is running yet.
func newCluster(t *testing.T) *cluster {
	t.Helper()
	dir, err := os.MkdirTemp("", "palisade-e2e-")
	require.NoError(t, err)
	c := &cluster{
		config: NodeConfig{Size: 3, Groups: 3, Workers: 4, ElectionTimeout: 400 * time.Millisecond, TTL: 4 * time.Second, JournalDir: dir},
		addrs:  map[nodeID]string{}, proxies: map[link]*proxy{}, startCmd: (*exec.Cmd).Start,
		t: t, rng: newRand(t), dir: dir, ids: []nodeID{1, 2, 3}, size: 3, tls: map[nodeID]transport.TLS{},
		running: map[nodeID]*process{}, samples: map[*process]Sample{}, register: newRegister(),
	}
	t.Cleanup(func() {
		assert.Empty(t, c.register.reported())
		if t.Failed() {
			t.Logf("logs, journals and data are kept in %s", dir)
			require.NoError(t, c.register.save(filepath.Join(dir, "register.json")))
		} else {
			require.NoError(t, os.RemoveAll(dir))
		}
	})
	ca := tlstest.NewCA(t)
	c.clientTLS = ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: clusterName, Client: "worker"})
	c.adminTLS = ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: clusterName, Client: "operator", Admin: true})
	for i, addr := range testutil.ReserveAddrs(t, maxMembers) {
		id := nodeID(i + 1)
		c.addrs[id] = addr
		c.tls[id] = ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: clusterName, Member: true})
		require.NoError(t, os.Mkdir(c.nodeDir(id), 0o700))
	}
	c.nextRound()
	return c
}

// logf logs with a timestamp, for comparison with the node logs.
func (c *cluster) logf(format string, args ...any) {
	c.t.Helper()
	c.t.Logf("%s round %d: %s", time.Now().Format("15:04:05.000"), c.round, fmt.Sprintf(format, args...))
}

// addClient adds a client without starting it.
func (c *cluster) addClient() nodeID {
	id := nodeID(maxMembers + len(c.clients) + 1)
	c.clients, c.tls[id] = append(c.clients, id), c.clientTLS
	return id
}

// addProxies puts a proxy on every link, including those of future members.
func (c *cluster) addProxies() {
	for from := range c.tls {
		for to, addr := range c.addrs {
			if from != to {
				c.proxies[link{from, to}] = newProxy(c.t, "127.0.0.1:0", addr)
			}
		}
	}
}

// all returns the IDs of the members, spares and clients.
func (c *cluster) all() []nodeID { return slices.Concat(c.ids, c.clients) }

func (c *cluster) nodeDir(id nodeID) string { return filepath.Join(c.dir, id.name()) }

func (c *cluster) dataDir(id nodeID) string { return filepath.Join(c.nodeDir(id), "data") }

// except returns the IDs of all members and spares other than id.
func (c *cluster) except(id nodeID) []nodeID {
	return slices.DeleteFunc(slices.Clone(c.ids), func(other nodeID) bool { return other == id })
}

func (c *cluster) nodeConfig(id nodeID) NodeConfig {
	cfg := c.config
	cfg.ID, cfg.Dir, cfg.TLS, cfg.Client = id, c.dataDir(id), c.tls[id], id > maxMembers
	cfg.Address = c.addrs[id]
	for _, seed := range c.ids {
		cfg.Seeds = append(cfg.Seeds, c.addrs[seed])
	}
	cfg.Proxies = map[string]string{}
	for l, p := range c.proxies {
		if l.from == id {
			cfg.Proxies[p.target] = p.addr()
		}
	}
	return cfg
}

// spawn starts a node's process without opening its coordinator.
func (c *cluster) spawn(id nodeID) *process {
	c.t.Helper()
	c.running[id] = startProcess(c.t, c.nodeDir(id)+".log", c.register, c.startCmd)
	return c.running[id]
}

// start starts and opens nodes. It does not wait until they are ready.
func (c *cluster) start(ids ...nodeID) {
	c.t.Helper()
	for _, id := range ids {
		require.NoError(c.t, c.spawn(id).try("Open", c.nodeConfig(id), nil), "node %d", id)
	}
}

func (c *cluster) waitReady(ids ...nodeID) {
	c.t.Helper()
	for _, id := range ids {
		c.running[id].call("WaitAvailable", nil, nil)
	}
}

func (c *cluster) workload() Workload { return Workload{Round: c.round, Seed: c.rng.Uint64()} }

// startWorkers waits until the nodes are ready and starts their workers.
func (c *cluster) startWorkers(ids ...nodeID) {
	c.t.Helper()
	c.waitReady(ids...)
	for _, id := range ids {
		c.running[id].call("StartWorkers", c.workload(), nil)
	}
}

// remove marks a node as no longer running and returns its process.
func (c *cluster) remove(id nodeID) *process {
	p := c.running[id]
	delete(c.running, id)
	return p
}

// kill takes a last sample of a node and kills it.
func (c *cluster) kill(id nodeID) {
	c.t.Helper()
	c.sample(id)
	c.remove(id).kill()
}

// loseDisks kills the members, and starts them again with empty directories.
func (c *cluster) loseDisks(ids ...nodeID) {
	c.t.Helper()
	for _, id := range ids {
		c.kill(id)
		require.NoError(c.t, os.RemoveAll(c.dataDir(id)))
	}
	c.start(ids...)
}

// stop calls method, "Close" or "Shutdown", and requires a clean exit. It stops the nodes together,
// because the second of three members would otherwise wait for a spare.
func (c *cluster) stop(method string, ids ...nodeID) {
	c.t.Helper()
	calls := map[nodeID]*rpc.Call{}
	for _, id := range ids {
		c.sample(id)
		calls[id] = c.running[id].send(method, nil, nil)
	}
	for id, call := range calls {
		p := c.remove(id)
		require.NoError(c.t, awaitCall(call, waitTimeout), "node %d", id)
		require.NoError(c.t, p.client.Close())
		require.True(c.t, p.wait().Success(), "node %d:\n%s", id, p.output())
		require.NotContains(c.t, p.output(), "panic")
	}
}

// startAdmin prepares a running cluster for membership changes.
func (c *cluster) startAdmin() {
	c.t.Helper()
	c.admin = startProcess(c.t, filepath.Join(c.dir, "admin.log"), c.register, c.startCmd)
	c.admin.call("Open", NodeConfig{Client: true, Seeds: slices.Collect(maps.Values(c.addrs)), TLS: c.adminTLS, TTL: c.config.TTL}, nil)
}

// newNode adds an unused ID to c.ids, without starting the node.
func (c *cluster) newNode() nodeID {
	id := nodeID(1)
	for slices.Contains(c.ids, id) {
		id++
	}
	c.ids = append(c.ids, id)
	return id
}

// resize starts a call that changes the number of members and waits until the cluster has
// reconciled.
func (c *cluster) resize(size int) *rpc.Call {
	c.size = size
	return c.admin.send("Resize", size, nil)
}

// waitSettled waits until the cluster has c.size healthy members, lists the other nodes as spares,
// and has no change pending. It then checks that every group is fully replicated.
func (c *cluster) waitSettled() (info admin.Cluster) {
	c.t.Helper()
	unhealthy := func(m admin.Member) bool { return m.State != admin.MemberActive || m.Problem != "" }
	unlisted := func(id nodeID) bool {
		s := c.sample(id)
		list := info.Members
		if s.Spare {
			list = info.Spares
		}
		return !slices.ContainsFunc(list, func(m admin.Member) bool { return m.ID == s.NodeID })
	}
	defer func() {
		if c.t.Failed() {
			c.logf("last state of the cluster: %+v", info)
		}
	}()
	testutil.Poll(c.t, "healthy members", func() bool {
		info = admin.Cluster{}
		if c.admin.try("Cluster", nil, &info) != nil || info.Stale || len(info.Pending) > 0 {
			return false
		}
		return len(info.Members) == c.size && !slices.ContainsFunc(info.Members, unhealthy) && !slices.ContainsFunc(c.ids, unlisted)
	})
	for _, g := range info.Groups {
		require.Len(c.t, g.Voters, c.replicas())
	}
	return info
}

// withReplicas returns those of the given running nodes that have a replica.
func (c *cluster) withReplicas(ids []nodeID) []nodeID {
	return slices.DeleteFunc(slices.Clone(ids), func(id nodeID) bool { return c.sample(id).GroupsHosted == 0 })
}

// replicas returns the number of replicas that each group should have.
func (c *cluster) replicas() int { return cmp.Or(c.config.Replicas, c.size) }

// sample returns a node's status. It fails the test if the node has failed or
// any worker has reported a violation.
func (c *cluster) sample(id nodeID) (s Sample) {
	c.t.Helper()
	c.running[id].call("Sample", nil, &s)
	c.samples[c.running[id]] = s
	require.Empty(c.t, s.Err, "node %d failed", id)
	require.Zero(c.t, s.Counters[expiredWhileValid], "node %d: %s", id, expiredWhileValid)
	require.Empty(c.t, c.register.reported())
	return s
}

// token calls a method of Node that takes a key and returns a token.
func (c *cluster) token(id nodeID, method, key string) (tok token.Token) {
	c.t.Helper()
	c.running[id].call(method, key, &tok)
	return tok
}

// waitForWrites waits until each node has made a new, accepted write.
func (c *cluster) waitForWrites(ids ...nodeID) {
	c.t.Helper()
	for _, id := range ids {
		before := c.register.acceptedFrom(id)
		testutil.Poll(c.t, fmt.Sprintf("a write from node %d", id), func() bool {
			require.Empty(c.t, c.register.reported())
			return c.register.acceptedFrom(id) > before
		})
	}
}

// waitForTakeover waits until the register has accepted a higher token for one
// of the held keys.
func (c *cluster) waitForTakeover(held []HeldKey) {
	c.t.Helper()
	testutil.Poll(c.t, fmt.Sprintf("a new holder after %v", held), func() bool {
		return slices.ContainsFunc(held, func(h HeldKey) bool { return c.register.highest(c.round, h.Key) > h.Token })
	})
}

// checkLiveness waits until every worker has acquired a key in every group. The
// workers then stay idle until resumeWorkers.
func (c *cluster) checkLiveness() {
	c.t.Helper()
	calls := map[nodeID]*rpc.Call{}
	for id, p := range c.running {
		calls[id] = p.send("AcquireInEveryGroup", nil, nil)
	}
	for id, call := range calls {
		require.NoError(c.t, awaitCall(call, waitTimeout), "node %d", id)
	}
}

func (c *cluster) resumeWorkers() {
	c.t.Helper()
	for id, p := range c.running {
		p.call("ResumeWorkers", nil, nil)
		c.sample(id)
	}
}

// nextRound switches all workers to new keys and journals.
func (c *cluster) nextRound() {
	c.t.Helper()
	c.round++
	c.register.openRound(c.round)
	for _, p := range c.running {
		p.call("SwitchRound", c.round, nil)
	}
}

// checkRound checks and returns the history of a finished round. If the history
// is valid, it deletes the round's data.
func (c *cluster) checkRound(round int) (records []history.Record) {
	c.t.Helper()
	journals, err := filepath.Glob(filepath.Join(c.dir, fmt.Sprintf("journal-%d-*.jsonl", round)))
	require.NoError(c.t, err)
	for _, path := range journals {
		data, err := os.ReadFile(path)
		require.NoError(c.t, err)
		part, err := history.ReadJournal(bytes.NewReader(data))
		require.NoError(c.t, err)
		records = append(records, part...)
	}
	require.NotEmpty(c.t, records, "round %d", round)
	require.NoError(c.t, history.Check(records, waitTimeout), "round %d", round)
	require.NoError(c.t, c.register.closeRound(round, records), "round %d", round)
	for _, path := range journals {
		require.NoError(c.t, os.Remove(path))
	}
	return records
}

// finish stops the workers, checks that all replicas are equal and empty, checks
// the last round and shuts down the nodes. It returns the last round's history.
func (c *cluster) finish() []history.Record {
	c.t.Helper()
	for _, id := range c.all() {
		c.running[id].call("Drain", nil, nil)
	}
	// The requests of killed processes expire. The running processes keep renewing
	// their sessions, so that a request that they leaked cannot expire too.
	testutil.Poll(c.t, "all requests to end", func() bool {
		requests := 0
		for id, p := range c.running {
			p.call("RenewSessions", nil, nil)
			requests += c.sample(id).Requests
		}
		return requests == 0 && !slices.ContainsFunc(slices.Concat(c.dumps()...), hasRequests)
	})
	// A retransmitted batch may still be in flight.
	testutil.Poll(c.t, "equal and empty replicas", func() bool {
		return !slices.ContainsFunc(c.dumps(), func(group []string) bool {
			return len(group) != c.replicas() || len(slices.Compact(group)) != 1 || hasRequests(group[0])
		})
	})
	records := c.checkRound(c.round)
	c.stop("Shutdown", c.clients...)
	c.stop("Shutdown", c.ids...)
	return records
}

// dumps returns the states of the replicas of each group.
func (c *cluster) dumps() [][]string {
	c.t.Helper()
	groups := make([][]string, c.config.Groups)
	for _, id := range c.ids {
		var dumps map[int]string
		c.running[id].call("Dumps", nil, &dumps)
		for group, dump := range dumps {
			groups[group-1] = append(groups[group-1], dump)
		}
	}
	return groups
}

// hasRequests reports whether a state machine dump lists a lease, waiter or key.
var hasRequests = regexp.MustCompile(`(?m)^(lease|waiter|key) `).MatchString

// canaries tracks one long-lived lease per node. Tests use them to show that a
// fault on one node does not affect the leases of the others.
type canaries struct {
	c      *cluster
	tokens map[nodeID]token.Token
}

func newCanaries(c *cluster, ids ...nodeID) *canaries {
	c.t.Helper()
	cs := &canaries{c, map[nodeID]token.Token{}}
	cs.acquire(ids...)
	return cs
}

func canaryKey(id nodeID) string { return fmt.Sprintf("canary-%d", id) }

// acquire makes each node acquire its key and checks that the token increased.
func (cs *canaries) acquire(ids ...nodeID) {
	cs.c.t.Helper()
	for _, id := range ids {
		tok := cs.c.token(id, "Acquire", canaryKey(id))
		require.Greater(cs.c.t, tok, cs.tokens[id])
		cs.tokens[id] = tok
	}
}

// requireHeld checks that holder still has its lease, and that Inspect reports
// that lease on each observer.
func (cs *canaries) requireHeld(holder nodeID, observers ...nodeID) {
	cs.c.t.Helper()
	require.Equal(cs.c.t, cs.tokens[holder], cs.c.token(holder, "Held", canaryKey(holder)))
	for _, id := range observers {
		require.Equal(cs.c.t, cs.tokens[holder], cs.c.token(id, "Inspect", canaryKey(holder)), "on node %d", id)
	}
}

// requireRenewable checks that each node can renew its lease, and that all
// running nodes report that lease.
func (cs *canaries) requireRenewable(ids ...nodeID) {
	cs.c.t.Helper()
	for _, id := range ids {
		cs.c.running[id].call("Renew", canaryKey(id), nil)
		cs.requireHeld(id, slices.Sorted(maps.Keys(cs.c.running))...)
	}
}

// newDefaultCluster returns a cluster with one group and the default timeouts.
func newDefaultCluster(t *testing.T) *cluster {
	c := newCluster(t)
	c.config.Groups = 1
	c.config.ElectionTimeout = member.DefaultElectionTimeout
	c.config.TTL = coordinator.DefaultTTL
	return c
}

// leadAll moves the leadership of all groups to a member.
func (c *cluster) leadAll(leader nodeID) {
	c.t.Helper()
	testutil.Poll(c.t, fmt.Sprintf("node %d to lead all groups", leader), func() bool {
		for _, id := range c.except(leader) {
			c.running[id].call("TransferLeadership", c.sample(leader).NodeID, nil)
		}
		return c.sample(leader).GroupsLed == c.config.Groups
	})
}

// abandonProxied calls proxy.abandon for the connections to and from a node.
func (c *cluster) abandonProxied(id nodeID) {
	for l, p := range c.proxies {
		if l.from == id || l.to == id {
			p.abandon()
		}
	}
}
