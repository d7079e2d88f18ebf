package raftnode

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"reflect"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	testutil.LimitMemory()
	goleak.VerifyTestMain(m)
}

// testTimeout bounds every wait. It is far above what a test needs under load.
const testTimeout = time.Minute

// cluster is a set of nodes in one process.
type cluster struct {
	t       testing.TB
	dir     string
	network *memnet.Network // nil when using TCP
	change  func(*Config)
	groups  int
	voters  int // number of initial voters
	catalog *catalog.Catalog
	members []statemachine.NodeID
	peers   map[statemachine.NodeID]*peer
	owners  []statemachine.Owner // of all incarnations that have started

	mu        sync.Mutex
	addresses map[statemachine.NodeID]string
	moves     int
}

// peer is a cluster member, running or stopped.
type peer struct {
	cluster *cluster
	id      statemachine.NodeID
	log     *testutil.Buffer

	// Reset at each start.
	node        *Node
	network     *testNetwork
	sinks       []*recorder // indexed by group - 1
	incarnation uint64
	sessions    []statemachine.SessionID   // indexed by group - 1; 0 until opened
	batches     []statemachine.BatchNumber // indexed by group - 1
	seq         statemachine.Seq
}

// option changes a cluster before it is started.
type option func(*cluster)

func withGroups(n int) option { return func(c *cluster) { c.groups = n } }

// withVoters leaves all but the first n nodes without replicas.
func withVoters(n int) option { return func(c *cluster) { c.voters = n } }

func withConfig(change func(*Config)) option {
	return func(c *cluster) {
		previous := c.change
		c.change = func(cfg *Config) { previous(cfg); change(cfg) }
	}
}

func withTap(tap tap) option {
	return withConfig(func(cfg *Config) { cfg.Intercept = tap.intercept })
}

// shortLog compacts the log early, so that a lagging node needs a snapshot.
func shortLog() option { return withConfig(func(cfg *Config) { cfg.SnapshotEntries = 20 }) }

func overTCP() option { return func(c *cluster) { c.network = nil } }

// newCluster creates a cluster of n stopped nodes.
func newCluster(t testing.TB, n int, options ...option) *cluster {
	c := &cluster{
		t: t, dir: t.TempDir(), groups: 1, voters: n, change: func(*Config) {},
		network: memnet.New(1),
		peers:   make(map[statemachine.NodeID]*peer), addresses: make(map[statemachine.NodeID]string),
	}
	for _, o := range options {
		o(c)
	}
	c.catalog = newCatalog(c.voters, c.groups)
	for id := statemachine.NodeID(1); id <= statemachine.NodeID(n); id++ {
		c.members = append(c.members, id)
		c.peers[id] = &peer{cluster: c, id: id, log: &testutil.Buffer{}}
		c.move(id)
	}
	t.Cleanup(func() {
		for _, p := range c.peers {
			p.stop()
		}
		if t.Failed() {
			for _, p := range c.peers {
				t.Logf("log of node %d:\n%s", p.id, p.log)
			}
		}
	})
	return c
}

// start creates a cluster of n running nodes.
func start(t testing.TB, n int, options ...option) *cluster {
	c := newCluster(t, n, options...)
	for _, id := range c.members {
		require.NoError(t, c.peers[id].start())
	}
	return c
}

// move gives a node another address.
func (c *cluster) move(id statemachine.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.network == nil {
		c.addresses[id] = testutil.ReserveAddrs(c.t, 1)[0]
		return
	}
	c.addresses[id] = fmt.Sprintf("node-%d:%d", id, 7400+c.moves)
	c.moves++
}

func (c *cluster) address(id statemachine.NodeID) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.addresses[id]
}

const election = 500 * time.Millisecond

// electionTimeout is shorter for a single node, which cannot lose an election.
func (c *cluster) electionTimeout() time.Duration {
	if len(c.members) == 1 {
		return election / 5
	}
	return election
}

const deployment = 77

func directory(id statemachine.NodeID) catalog.StoreID {
	return catalog.StoreID(fmt.Sprint(id))
}

// newCatalog returns a catalog in which nodes 1 to voters host every group.
func newCatalog(voters, groups int) *catalog.Catalog {
	var g catalog.Group
	for id := catalog.ReplicaID(1); id <= catalog.ReplicaID(voters); id++ {
		g.Initial = append(g.Initial, id)
		g.Replicas = append(g.Replicas, catalog.Replica{ID: id, Store: directory(id.Node()), Voter: true})
	}
	return &catalog.Catalog{ID: deployment, Version: 1, Settings: catalog.Settings{Generation: 1}, Groups: slices.Repeat([]catalog.Group{g}, groups)}
}

// config returns the node's configuration. The network must be open.
func (p *peer) config() Config {
	c := p.cluster
	cfg := Config{
		Node:       p.id,
		Catalog:    c.catalog,
		Store:      directory(p.id),
		Dir:        p.raftDir(),
		OnChange:   func() {},
		OnFailure:  func(err error) { c.t.Errorf("node %d: %v", p.id, err) },
		OnRollback: func(err error) { c.t.Errorf("node %d: %v", p.id, err) },
		Resolve: func(id statemachine.NodeID) (string, error) {
			return c.address(id), nil
		},
		Address:         c.address(p.id),
		Network:         p.network,
		LogFS:           pebbleFS(),
		ElectionTimeout: c.electionTimeout(),
		Clock:           runtimeClock{},
		Logger:          slog.New(slog.NewTextHandler(p.log, nil)),
	}
	c.change(&cfg)
	return cfg
}

// pebbleFS returns the file system for a node's log. In a bubble it neither syncs nor
// preallocates, as in package locktest: preallocating the WALs costs more CPU time than
// most tests do.
func pebbleFS() vfs.FS {
	if clock.InBubble() {
		return pebbleutil.NoSyncFS
	}
	return vfs.Default
}

func (p *peer) dir() string { return filepath.Join(p.cluster.dir, fmt.Sprintf("node-%d", p.id)) }

// runtimeClock follows package time, so it advances with a synctest bubble.
type runtimeClock struct{}

func (runtimeClock) Now() clock.Instant { return clock.Instant(time.Now().UnixNano()) }

// simulate runs a subtest on a fake clock. Dragonboat and the in-memory network
// run unchanged, but timeouts cost no real time and do not depend on CPU load.
func simulate(t *testing.T, name string, test func(*testing.T)) {
	t.Helper()
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// start opens the node with the next incarnation.
func (p *peer) start() (err error) {
	p.network, err = listen(p.cluster.network, p.id, p.cluster.address(p.id))
	if err != nil {
		return err
	}
	p.incarnation++
	p.seq = 0
	p.batches = make([]statemachine.BatchNumber, p.cluster.groups)
	p.sessions = make([]statemachine.SessionID, p.cluster.groups)
	p.sinks = nil
	for range p.cluster.groups {
		p.sinks = append(p.sinks, newRecorder())
	}
	node, err := Open(p.config())
	if err != nil {
		p.network.Close()
		return err
	}
	p.node = node
	p.subscribe()
	return nil
}

// subscribe connects the Sinks of a node that has just started. Each Sink of the cluster
// receives the state of its node's session, and the events of all sessions.
func (p *peer) subscribe() {
	c := p.cluster
	for i, sink := range p.sinks {
		group := statemachine.GroupID(i + 1)
		p.node.Subscribe(group, p.owner(), sink)
		for _, owner := range c.owners {
			p.node.Subscribe(group, owner, eventsOnly{sink})
		}
		for _, other := range c.running(p) {
			other.node.Subscribe(group, p.owner(), eventsOnly{other.sinks[i]})
		}
	}
	c.owners = append(c.owners, p.owner())
}

// eventsOnly is a Sink that passes only events to a recorder.
type eventsOnly struct{ *recorder }

func (eventsOnly) Installed(statemachine.SessionState) {}
func (eventsOnly) Leader(protocol.LeaderInfo)          {}

// stop closes the node, if it is running, and verifies the Sink contract.
func (p *peer) stop() {
	if p.node == nil {
		return
	}
	require.NoError(p.cluster.t, p.node.Close())
	p.node = nil
	p.network.Close()
	for _, sink := range p.sinks {
		sink.mu.Lock()
		sink.closed = true
		sink.mu.Unlock()
	}
	for _, sink := range p.sinks {
		sink.mu.Lock()
		require.Zero(p.cluster.t, sink.late, "Sink called after Close")
		require.Zero(p.cluster.t, sink.overlaps, "overlapping Sink calls")
		sink.mu.Unlock()
	}
}

func (p *peer) owner() statemachine.Owner { return statemachine.Owner{byte(p.id), byte(p.incarnation)} }

// open opens the node's session, unless it has one.
func (p *peer) open(group statemachine.GroupID) {
	if p.sessions[group-1] == 0 {
		p.mustPropose(group, p.encode(group))
		p.sessions[group-1] = p.session(group).Session
	}
}

// session returns the state of the node's session in its own replica.
func (p *peer) session(group statemachine.GroupID) (state statemachine.SessionState) {
	require.NoError(p.cluster.t, p.node.View(group, func(m *statemachine.Machine) { state = m.SessionState(p.owner()) }))
	return state
}

// propose proposes data once and returns the result.
func (p *peer) propose(group statemachine.GroupID, data []byte, timeout time.Duration) error {
	p.cluster.t.Helper()
	result := make(chan error, 1)
	p.node.Propose(group, data, timeout, func(err error) { result <- err })
	select {
	case err := <-result:
		return err
	case <-time.After(testTimeout):
		require.FailNow(p.cluster.t, "done was not called")
		return nil
	}
}

// mustPropose retries a proposal until it is applied, possibly more than once.
func (p *peer) mustPropose(group statemachine.GroupID, data []byte) {
	p.cluster.t.Helper()
	eventually(p.cluster.t, "proposal", func() bool { return p.propose(group, data, 2*election) == nil })
}

// encode returns the node's next batch in encoded form, or an OpenSession if the
// node has no session.
func (p *peer) encode(group statemachine.GroupID, commands ...statemachine.Command) []byte {
	if p.sessions[group-1] == 0 {
		return protocol.OpenBatch(protocol.MemberSession(p.owner(), p.id))
	}
	p.batches[group-1]++
	data, err := statemachine.AppendBatch(nil, statemachine.Batch{
		Session: p.sessions[group-1], Owner: p.owner(), Number: p.batches[group-1], Commands: commands,
	})
	require.NoError(p.cluster.t, err)
	return data
}

// send proposes the node's next batch and waits until its Sink has seen it.
func (p *peer) send(group statemachine.GroupID, commands ...statemachine.Command) {
	p.cluster.t.Helper()
	p.open(group)
	p.mustPropose(group, p.encode(group, commands...))
	want := statemachine.Applied{Session: p.sessions[group-1], Number: p.batches[group-1]}
	sink := p.sinks[group-1]
	sink.await(p.cluster.t, fmt.Sprintf("%+v", want), func() bool {
		if n := len(sink.installed); n > 0 { // it may be covered by a snapshot
			if sink.installed[n-1].LastBatch >= want.Number {
				return true
			}
		}
		return sink.has(want)
	})
}

// eventually polls cond on the calling goroutine until it returns true.
func eventually(t testing.TB, what string, cond func() bool) {
	t.Helper()
	for deadline := time.Now().Add(testTimeout); !cond(); time.Sleep(election / 50) {
		require.Less(t, time.Now(), deadline, "timed out waiting for %s", what)
	}
}

// acquire requests a key, queuing if it is held.
func (p *peer) acquire(group statemachine.GroupID, key string, ttl time.Duration) statemachine.LeaseID {
	p.cluster.t.Helper()
	p.seq++
	p.send(group, statemachine.Acquire{
		Seq: p.seq, Claims: []statemachine.Claim{{Key: key, Mode: statemachine.Exclusive}}, Wait: true, TTL: ttl,
	})
	return statemachine.LeaseID{Session: p.sessions[group-1], Seq: p.seq}
}

// read returns a linearizable dump of the group's state.
func (p *peer) read(group statemachine.GroupID) string {
	p.cluster.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	var dump bytes.Buffer
	require.NoError(p.cluster.t, p.node.Read(ctx, group, func(m *statemachine.Machine) {
		require.NoError(p.cluster.t, m.Dump(&dump))
		require.NoError(p.cluster.t, m.Check())
	}))
	return dump.String()
}

// holds reports whether group 1 has the lease, using a linearizable read.
func (p *peer) holds(id statemachine.LeaseID) (held bool) {
	p.cluster.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	require.NoError(p.cluster.t, p.node.Read(ctx, 1, func(m *statemachine.Machine) { _, held = m.Lease(id) }))
	return held
}

// compactLog acquires keys in group 1 until the current log has been compacted.
func (p *peer) compactLog() {
	p.cluster.t.Helper()
	for before := p.node.Stats(1).SnapshotsCreated; p.node.Stats(1).SnapshotsCreated < before+3; {
		p.acquire(1, fmt.Sprintf("key-%d", p.seq), time.Hour)
	}
}

// running returns the running nodes in ID order, except for the given ones.
func (c *cluster) running(except ...*peer) (peers []*peer) {
	for _, id := range c.members {
		if p := c.peers[id]; p.node != nil && !slices.Contains(except, p) {
			peers = append(peers, p)
		}
	}
	return peers
}

// leader waits until the running nodes, except for the given ones, agree that
// one of them leads the group.
func (c *cluster) leader(group statemachine.GroupID, except ...*peer) (leader *peer) {
	c.t.Helper()
	peers := c.running(except...)
	eventually(c.t, "leader", func() bool {
		leader = c.peers[peers[0].node.Leader(group).Leader]
		return slices.Contains(peers, leader) &&
			!slices.ContainsFunc(peers, func(p *peer) bool { return p.node.Leader(group).Leader != leader.id })
	})
	return leader
}

// transfer makes a node the leader, retrying failed transfers.
func (c *cluster) transfer(group statemachine.GroupID, to *peer) {
	c.t.Helper()
	eventually(c.t, "transfer", func() bool {
		leader := c.leader(group)
		if leader != to {
			_ = leader.node.Transfer(group, to.id)
		}
		return leader == to
	})
}

// first returns a running node.
func (c *cluster) first() *peer { return c.running()[0] }

// other returns a running node other than the given ones.
func (c *cluster) other(except ...*peer) *peer { return c.running(except...)[0] }

// partition breaks the streams between p and all other nodes, and refuses new ones. Unlike with
// Isolate, the messages that are sent meanwhile do not arrive after the network has healed.
func (c *cluster) partition(p *peer) {
	for _, id := range c.members {
		c.network.Partition(c.address(p.id), c.address(id))
		c.network.Partition(c.address(id), c.address(p.id))
	}
}

// delay sets the one-way latency between all nodes.
func (c *cluster) delay(d time.Duration) {
	for _, from := range c.members {
		for _, to := range c.members {
			c.network.Delay(c.address(from), c.address(to), d, d)
		}
	}
}

// monitor guards state that a test waits on.
type monitor struct {
	mu      sync.Mutex
	changed chan struct{} // closed and replaced at each change
}

func newMonitor() monitor { return monitor{changed: make(chan struct{})} }

func (n *monitor) broadcastLocked() {
	close(n.changed)
	n.changed = make(chan struct{})
}

// await waits until cond, which runs with the lock held, returns true.
func (n *monitor) await(t testing.TB, what string, cond func() bool) {
	t.Helper()
	timer := time.NewTimer(testTimeout)
	defer timer.Stop()
	for {
		n.mu.Lock()
		if cond() {
			n.mu.Unlock()
			return
		}
		changed := n.changed
		n.mu.Unlock()
		select {
		case <-changed:
		case <-timer.C:
			require.FailNow(t, "timed out waiting for "+what)
		}
	}
}

// entry is one log entry with its events.
type entry struct {
	index  statemachine.Index
	events []statemachine.Event
}

// recorder is a Sink that records all calls.
type recorder struct {
	monitor
	entries   []entry
	installed []statemachine.SessionState
	leaders   []protocol.LeaderInfo
	inside    int // calls that are running
	overlaps  int // calls that overlapped another
	closed    bool
	late      int // calls after closed was set
}

func newRecorder() *recorder { return &recorder{monitor: newMonitor()} }

func (r *recorder) record(change func()) {
	r.mu.Lock()
	r.inside++
	if r.inside > 1 {
		r.overlaps++
	}
	if r.closed {
		r.late++
	}
	r.mu.Unlock()
	r.mu.Lock()
	defer r.mu.Unlock()
	r.inside--
	change()
	r.broadcastLocked()
}

func (r *recorder) Applied(index statemachine.Index, events []statemachine.Event) {
	r.record(func() { r.entries = append(r.entries, entry{index, events}) })
}

func (r *recorder) Installed(state statemachine.SessionState) {
	r.record(func() { r.installed = append(r.installed, state) })
}

func (r *recorder) Leader(leader protocol.LeaderInfo) {
	r.record(func() { r.leaders = append(r.leaders, leader) })
}

// has reports whether the event was recorded. The caller holds r.mu.
func (r *recorder) has(want statemachine.Event) bool {
	for _, e := range slices.Backward(r.entries) {
		for _, event := range e.events {
			if reflect.DeepEqual(event, want) {
				return true
			}
		}
	}
	return false
}

func (r *recorder) awaitEvent(t testing.TB, want statemachine.Event) {
	t.Helper()
	r.await(t, fmt.Sprintf("%T%+v", want, want), func() bool { return r.has(want) })
}

// awaitSnapshot waits for a state that is not empty. The recorder must have subscribed to
// an empty group.
func (r *recorder) awaitSnapshot(t testing.TB) {
	t.Helper()
	r.await(t, "snapshot install", func() bool { return r.installed[len(r.installed)-1].Index > 0 })
}

// awaitLeader waits until the Sink of group 1 reports the given leader.
func (p *peer) awaitLeader(want statemachine.NodeID) {
	p.cluster.t.Helper()
	sink := p.sinks[0]
	sink.await(p.cluster.t, fmt.Sprint("leader ", want), func() bool {
		n := len(sink.leaders)
		return n > 0 && sink.leaders[n-1].Leader == want
	})
}
