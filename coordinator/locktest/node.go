package locktest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/transport"
)

// Node is a running or stopped member or client of a Cluster. Its methods are safe
// for concurrent use.
type Node struct {
	cluster *Cluster
	id      int
	machine *testcluster.Node
	clock   *Clock

	client        bool
	notAdmin      bool // set by AddClient
	clientChanges []func(*coordinator.ClientConfig)
	// lifecycle has one element while start or stop runs. It is not a sync.Mutex because
	// stop waits for timers, which in a synctest bubble do not fire while another
	// goroutine waits for a mutex.
	lifecycle chan struct{}

	mu        sync.Mutex
	instance  *instance // nil when stopped
	last      *coordinator.Coordinator
	address   string                 // of the latest instance
	changes   []func(*member.Config) // accumulated by Restart
	assigned  string                 // the default of Config.Advertise
	pastStats Stats                  // totals of earlier instances
}

// instance is one process of a node.
type instance struct {
	id int
	*testcluster.Process
}

// Format implements [fmt.Formatter]. It prints only the ID, whatever the verb, so that
// n can be printed while it is in use.
func (n *Node) Format(f fmt.State, _ rune) { _, _ = fmt.Fprintf(f, "node %d", n.id) }

// ID returns the node's number in the Cluster. A member or spare has it as its node ID, in place of
// a random one, even after Wipe. Its name is "node-" and the number.
func (n *Node) ID() int { return n.id }

// IsClient reports whether the node was created by AddClient.
func (n *Node) IsClient() bool { return n.client }

// Dir returns a member's data directory, which exists until the test ends.
func (n *Node) Dir() string { return n.machine.Dir }

// Address returns the address with which the node last started.
func (n *Node) Address() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.address
}

// Wipe simulates a lost disk: it kills the node and deletes its data directory. To simulate a loss
// of data, wipe all members before restarting any. Running clients move to the rebuilt cluster; see
// [coordinator.ErrClusterChanged].
func (n *Node) Wipe() {
	n.cluster.t.Helper()
	n.Kill()
	if err := n.machine.Wipe(); err != nil {
		n.cluster.t.Fatalf("locktest: %v", err)
	}
}

// Clock returns the node's clock, which persists across restarts.
func (n *Node) Clock() *Clock { return n.clock }

// Coordinator returns the node's current coordinator. If the node is stopped, it
// returns the closed one. Restart creates a new coordinator.
func (n *Node) Coordinator() *coordinator.Coordinator {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.last
}

// Running reports whether the node is running. It is false after Close or Kill,
// until Restart.
func (n *Node) Running() bool { return n.current() != nil }

// WaitAvailable calls [coordinator.Coordinator.WaitAvailable]. A member can be available
// through another member, so WaitAvailable also blocks until its own replicas have
// applied every entry that was committed before the call, and until it uses them
// again unless it is low on disk space.
func (n *Node) WaitAvailable(ctx context.Context) error {
	r := n.current()
	if err := n.Coordinator().WaitAvailable(ctx); err != nil || r == nil || n.IsClient() {
		return err
	}
	if err := r.Controls.CatchUp(ctx); err != nil {
		return err
	}
	return n.cluster.Await(ctx, "the member to use its own replicas", func() bool {
		s := r.Coordinator.Status()
		return s.Member.DiskErr != nil || !slices.ContainsFunc(s.Groups, func(g coordinator.GroupStatus) bool { return g.Hosted && g.Via != s.NodeID })
	})
}

// WaitVoter blocks until the node is a member whose replicas all vote and have caught up, and the
// replicas that they replace have been removed. A test may then stop another member. Call it after
// Restart, or after a change that makes a spare a member. If ctx is done first, the error wraps
// ctx.Err() and says what is missing.
func (n *Node) WaitVoter(ctx context.Context) error {
	return n.waitUntil(ctx, func(c *coordinator.Coordinator) error {
		if err := testcluster.CheckCaughtUp(c); err != nil {
			return err
		}
		self := coordinator.NodeID(n.id)
		cluster := admin.DescribeLocal(c)
		votes := func(m admin.Member) bool { return m.ID == self && m.State == admin.MemberActive && m.Replicas > 0 }
		if !slices.ContainsFunc(cluster.Members, votes) {
			return errors.New("it is not a voting member")
		}
		for _, step := range cluster.Pending {
			if step.Node == self || step.Action == admin.ActionRemoveReplica && slices.Contains(cluster.Groups[step.Group-1].Voters, self) {
				return fmt.Errorf("a step is pending: %v", step)
			}
		}
		return nil
	})
}

// waitUntil blocks until check returns nil for the node's coordinator.
func (n *Node) waitUntil(ctx context.Context, check func(*coordinator.Coordinator) error) error {
	for err := check(n.Coordinator()); err != nil; err = check(n.Coordinator()) {
		if !wait.Sleep(ctx, readyPollInterval) {
			return fmt.Errorf("locktest: node %d not ready: %v: %w", n.id, err, ctx.Err())
		}
	}
	return nil
}

func (n *Node) current() *instance {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.instance
}

// Close calls [coordinator.Coordinator.Close] and blocks until the node has
// stopped. An error marks the test as failed. Closing a stopped node does
// nothing.
func (n *Node) Close() {
	n.cluster.t.Helper()
	if err := n.stop((*instance).Close); err != nil {
		n.cluster.t.Errorf("locktest: %v", err)
	}
}

// Kill is like Close but simulates a process crash: the node's leases are lost
// immediately, with ErrClosed as the cause, but its keys stay locked until their TTLs
// expire, even if it restarts. Unlike in a power loss, everything that the node has
// written survives.
func (n *Node) Kill() {
	n.cluster.t.Helper()
	if err := n.stop((*instance).Kill); err != nil {
		n.cluster.t.Errorf("locktest: %v", err)
	}
}

// Restart closes the node if it is running and reopens it on the same directory.
// It does not wait until the node is ready. It fails the test if Open fails.
//
// The changes apply to this and all later restarts, after those from WithConfig
// and from earlier calls. Passing changes for a client fails the test.
func (n *Node) Restart(changes ...func(*member.Config)) {
	n.cluster.t.Helper()
	if n.IsClient() && len(changes) > 0 {
		n.cluster.t.Fatalf("locktest: node %d is a client: pass its configuration to AddClient", n.id)
	}
	n.Close()
	n.mu.Lock()
	n.changes = append(n.changes, changes...)
	n.mu.Unlock()
	if err := n.start(); err != nil {
		n.cluster.t.Fatalf("locktest: open node %d: %v", n.id, err)
	}
}

func (n *Node) start() error {
	n.lifecycle <- struct{}{}
	defer func() { <-n.lifecycle }()
	if n.current() != nil {
		return errors.New("already running")
	}
	r := &instance{id: n.id}
	var err error
	if n.IsClient() {
		cfg := n.clientConfig()
		r.Process = n.newProcess(fmt.Sprintf("client-%d", n.id))
		n.cluster.leaks.track(func() { err = r.Connect(cfg) })
	} else {
		cfg := n.config()
		address := cfg.Advertise
		if resolve := n.cluster.opts.Address; resolve != nil {
			address = resolve(n.id)
		}
		r.Process = n.newProcess(address)
		n.cluster.leaks.track(func() { err = r.Open(coordinator.NodeID(n.id), cfg) })
	}
	if err != nil {
		return err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.instance, n.last, n.address = r, r.Coordinator, r.Address
	return nil
}

func (n *Node) newProcess(address string) *testcluster.Process {
	p := n.machine.NewProcess(address)
	p.Env.LeadersPinned = n.cluster.pinned.Load
	p.Env.NotAdmin = n.notAdmin
	p.Env.OnChange = n.cluster.changed.Broadcast
	for _, prepare := range n.cluster.opts.Prepare {
		prepare(n.id, p)
	}
	return p
}

func (n *Node) clientConfig() coordinator.ClientConfig {
	c := n.cluster
	cfg := coordinator.ClientConfig{
		Cluster: "locktest", Seeds: c.seeds(), Instance: strconv.Itoa(n.id), Logger: c.opts.Logger, TLS: transport.Insecure,
	}
	for _, change := range n.clientChanges {
		change(&cfg)
	}
	return cfg
}

// config returns the configuration for the next instance.
func (n *Node) config() member.Config {
	c := n.cluster
	cfg := member.Config{
		Dir: n.machine.Dir, Storage: member.Persistent, Cluster: "locktest", Seeds: c.seeds(), Size: c.size,
		Logger: c.opts.Logger, TLS: transport.Insecure,
	}
	n.mu.Lock()
	cfg.Advertise = n.assigned
	changes := n.changes // called without the lock, because they may use n
	n.mu.Unlock()
	for _, change := range c.opts.Configure {
		change(n.id, &cfg)
	}
	for _, change := range changes {
		change(&cfg)
	}
	return cfg
}

// stop calls stopFn if the node is running, and waits for it to return.
func (n *Node) stop(stopFn func(*instance) error) error {
	n.lifecycle <- struct{}{}
	defer func() { <-n.lifecycle }()
	r := n.current()
	if r == nil {
		return nil
	}
	done := make(chan error, 1)
	go func() { done <- stopFn(r) }()
	timer := time.NewTimer(stopTimeout)
	defer timer.Stop()
	select {
	case err := <-done:
		n.mu.Lock()
		defer n.mu.Unlock()
		n.instance = nil
		n.pastStats = n.pastStats.plus(r.stats())
		if err != nil {
			return fmt.Errorf("stop node %d: %w", n.id, err)
		}
		return nil
	case <-timer.C:
		return fmt.Errorf("node %d did not stop within %v", n.id, stopTimeout)
	}
}

// SetDiskFree sets the free disk space that the node sees. The default is 1 TiB. The value
// persists across restarts.
//
// The node reports low disk space below [member.MinFreeDiskBytes] and
// recovers at [member.ResumeFreeDiskBytes]. It polls several times per
// second, so use [Cluster.Await] to wait for Status().Member.DiskErr to change.
func (n *Node) SetDiskFree(bytes uint64) {
	n.machine.SetFaults(func(f *testcluster.Faults) { f.FreeBytes = bytes })
}

// Stats counts replica events. Tests use it to check that a fault had an effect.
type Stats struct {
	// LeaderChanges counts the changes of leader or term that replicas observed,
	// including the loss of a leader. One election counts several times per node.
	LeaderChanges uint64
	// EarlyCampaigns counts the attempts to start an election before the election timeout,
	// because the leader had exited or was silent.
	EarlyCampaigns uint64
	// ExpiriesProposed counts the expiry commands that leaders proposed after a
	// missed renewal or an exceeded max hold. It includes commands that had no
	// effect because a renewal was applied first.
	ExpiriesProposed uint64
	// SnapshotsInstalled counts the snapshots received from other nodes.
	SnapshotsInstalled uint64
	// SnapshotsCreated counts the snapshots started, including aborted ones.
	SnapshotsCreated uint64
}

// Stats returns the totals for all nodes since New.
func (c *Cluster) Stats() Stats {
	var sum Stats
	for _, n := range c.Nodes() {
		sum = sum.plus(n.Stats())
	}
	return sum
}

// Stats returns the totals for the node's groups, across restarts. When a replica is
// deleted, its counts since the last start are dropped.
func (n *Node) Stats() Stats {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.instance == nil {
		return n.pastStats
	}
	return n.pastStats.plus(n.instance.stats())
}

func (r *instance) stats() Stats {
	var sum Stats
	if r.Controls.Stats == nil {
		return sum // a client
	}
	for group := 1; group <= r.Controls.Groups(); group++ {
		sum = sum.plus(Stats(r.Controls.Stats(group)))
	}
	return sum
}

func (s Stats) plus(more Stats) Stats {
	s.LeaderChanges += more.LeaderChanges
	s.EarlyCampaigns += more.EarlyCampaigns
	s.ExpiriesProposed += more.ExpiriesProposed
	s.SnapshotsInstalled += more.SnapshotsInstalled
	s.SnapshotsCreated += more.SnapshotsCreated
	return s
}
