package host

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

type nodeID = statemachine.NodeID

const election = time.Second

// cluster runs Hosts with one group.
type cluster struct {
	t         *testing.T
	root      string
	network   *memnet.Network
	nodes     map[nodeID]*testNode // those that are running
	peers     []nodeID             // the seeds, and the initial members
	delay     time.Duration        // before each membership step
	configure func(*Config)
	// networkAt returns the network of a process with the given address.
	networkAt func(address string) netstream.Network
}

// withCluster runs test with a fake clock, which also detects leaked goroutines.
func withCluster(t *testing.T, test func(*testing.T, *cluster)) {
	synctest.Test(t, func(t *testing.T) {
		cl := &cluster{t: t, root: t.TempDir(), network: memnet.New(1), nodes: map[nodeID]*testNode{}, peers: []nodeID{1, 2, 3}}
		cl.networkAt = func(address string) netstream.Network { return cl.network.Host(address) }
		defer func() { cl.stop(slices.Collect(maps.Keys(cl.nodes))...) }()
		test(t, cl)
	})
}

// testNode is a Host and its fatal error.
type testNode struct {
	*Host
	failed atomic.Pointer[error]
}

func (n *testNode) in() *incarnation { return n.current.Load() }
func (n *testNode) fail(err error)   { n.failed.Store(&err) }
func (n *testNode) failure() error   { return *cmp.Or(n.failed.Load(), new(error)) }

func address(id nodeID) string { return fmt.Sprintf("node-%d:1", id) }

func (cl *cluster) dir(id nodeID) string { return filepath.Join(cl.root, fmt.Sprint(id)) }

func (cl *cluster) store(id nodeID) string { return protocoltest.StorePath(cl.dir(id)) }

// endpoint returns the endpoint of a process at an address. The caller must close it.
func (cl *cluster) endpoint(self transport.Identity, at string) *netstream.Endpoint {
	endpoint, err := netstream.New(cl.t.Context(), netstream.Config{Identity: self, TLS: transport.Insecure, Network: cl.networkAt(at)})
	require.NoError(cl.t, err)
	return endpoint
}

func (cl *cluster) open(id nodeID) error {
	var seeds []string
	for _, peer := range cl.peers {
		seeds = append(seeds, address(peer))
	}
	env := hooks.From(cl.t.Context())
	env.FileSystems = FileSystems{Log: pebbleutil.NoSyncFS} // preallocation costs CPU time
	env.OnStep = func(string) { time.Sleep(cl.delay) }
	cfg := Config{
		Dir: cl.dir(id), Cluster: "test", Node: id, Name: fmt.Sprint("node-", id), Seeds: seeds, Listen: address(id), Advertise: address(id),
		Bootstrap:       catalog.Bootstrap{Groups: 1, Settings: catalog.Settings{Size: len(cl.peers), MaxTTL: time.Minute}},
		ElectionTimeout: election, Logger: slog.New(slog.NewTextHandler(cl.t.Output(), nil)), Env: env,
		WrapRejection: func(r *netstream.RejectedError) error { return r },
	}
	if cl.configure != nil {
		cl.configure(&cfg)
	}
	cfg.Endpoint = cl.endpoint(transport.Identity{Cluster: cfg.Cluster, Node: uint64(id)}, cfg.Listen)
	h, err := Open(cl.t.Context(), cfg)
	if err != nil {
		cfg.Endpoint.Close()
		return err
	}
	n := &testNode{Host: h}
	if err := h.Start(n.fail); err != nil {
		return errors.Join(err, h.Close())
	}
	cl.nodes[id] = n
	return nil
}

func (cl *cluster) start(ids ...nodeID) {
	for _, id := range ids {
		require.NoError(cl.t, cl.open(id))
	}
}

func (cl *cluster) stop(ids ...nodeID) {
	for _, id := range ids {
		require.NoError(cl.t, cl.nodes[id].Close())
		delete(cl.nodes, id)
	}
}

func (cl *cluster) wipe(ids ...nodeID) {
	cl.stop(ids...)
	for _, id := range ids {
		require.NoError(cl.t, os.RemoveAll(cl.dir(id)))
	}
}

func (cl *cluster) waitFor(cond func() bool) {
	for start := time.Now(); !cond(); time.Sleep(election / 10) {
		require.Less(cl.t, time.Since(start), 100*election)
	}
}

// waitReady waits until the replica on each node completes a linearizable read.
func (cl *cluster) waitReady(ids ...nodeID) {
	for _, id := range ids {
		cl.waitFor(func() bool {
			require.NoError(cl.t, cl.nodes[id].failure())
			ctx, cancel := context.WithTimeout(cl.t.Context(), election)
			defer cancel()
			return cl.nodes[id].in().syncCatalog(ctx) == nil
		})
	}
}

// commitChange commits ch. administrator.change makes one attempt, which may fail whenever a
// replica learns of a leader, even just after a successful read. Like the router,
// commitChange then sends the same change again.
func (cl *cluster) commitChange(via nodeID, ch catalog.Change) {
	ch.ID = rand.Uint64()
	cl.waitFor(func() bool {
		err := cl.nodes[via].in().change(cl.t.Context(), ch)
		if errors.Is(err, raftnode.ErrNotReady) || errors.Is(err, raftnode.ErrUnknownGroup) {
			return false
		}
		require.NoError(cl.t, err)
		return true
	})
}

// resize changes the size, and waits until the cluster has used the running spares.
func (cl *cluster) resize(via nodeID, size int) {
	cl.waitReady(via)
	cl.commitChange(via, catalog.Change{Op: catalog.OpResize, Size: size})
	cl.waitFor(func() bool {
		c := cl.nodes[via].in().catalogs.latest()
		return c.Groups[0].Stable() && len(c.Members) == min(size, len(cl.nodes))
	})
}

// removeMembers removes each node in turn, and waits until a spare has replaced it.
func (cl *cluster) removeMembers(via nodeID, ids ...nodeID) {
	for _, id := range ids {
		cl.waitReady(via)
		cl.commitChange(via, catalog.Change{Op: catalog.OpRemove, Node: id})
		cl.waitFor(func() bool {
			c := cl.nodes[via].in().catalogs.latest()
			return c.Groups[0].Stable() && c.IsSpare(id)
		})
	}
}

// waitReplaced waits until the cluster has bound the node's directory, and its replica votes.
func (cl *cluster) waitReplaced(id nodeID) {
	cl.waitFor(func() bool {
		s := cl.nodes[id].in().id.State()
		return s.Admitted() && s.Catalog.Groups[0].Stable()
	})
}

// requireIdle asserts that periodic exchanges do not wake the node's loops.
func (cl *cluster) requireIdle(n *testNode) {
	select {
	case <-n.in().loops.changed.Next():
		require.FailNow(cl.t, "an idle node woke its loops")
	case <-time.After(exchangeInterval):
	}
}

var admin = transport.Identity{Cluster: "test", Client: "admin", Admin: true}

// sendOrder orders one node to retire from its present cluster.
func (cl *cluster) sendOrder(from transport.Identity, to nodeID, stopped ...string) error {
	client := seeds.Client{Endpoint: cl.endpoint(from, "operator")}
	defer client.Endpoint.Close()
	order := &catalog.Order{Clusters: []catalog.ClusterID{cl.nodes[to].Membership().ID}, Stopped: stopped}
	_, err := client.Ask(cl.t.Context(), address(to), seeds.Question{Order: order})
	return err
}

// requireGeneration waits until the nodes have a quorum in a cluster with the given generation.
func (cl *cluster) requireGeneration(generation uint64, ids ...nodeID) {
	for _, id := range ids {
		cl.waitFor(func() bool { return cl.nodes[id].Membership().Generation == generation })
	}
	cl.waitReady(ids...)
}

func withRunningCluster(t *testing.T, test func(*testing.T, *cluster)) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		test(t, cl)
	})
}

func TestDirectoryError_Classifies(t *testing.T) {
	newerFormat := fmt.Errorf("%w: %w", statemachine.ErrMalformed, statemachine.ErrUnsupportedVersion)
	for cause, want := range map[error]error{
		raftdir.ErrLocked:         datadir.ErrInUse,
		newerFormat:               datadir.ErrFormat,
		statemachine.ErrMalformed: datadir.ErrCorrupt,
		raftdir.ErrCorrupt:        datadir.ErrCorrupt,
		raftdir.ErrHostName:       nil,
	} {
		err := directoryError("dir", fmt.Errorf("group 7: %w", cause))
		require.ErrorIs(t, err, cause)
		for _, class := range []error{datadir.ErrInUse, datadir.ErrFormat, datadir.ErrCorrupt} {
			require.Equal(t, class == want, errors.Is(err, class), "errors.Is(%q, %q)", err, class)
		}
	}
}

// Routers send nothing during the wait, but members must not rely on that.
func TestPropose_FailsDuringRecoveryWait(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.peers = []nodeID{1}
		cl.start(1)
		cl.waitReady(1)
		require.NoError(t, cl.sendOrder(admin, 1))
		cl.requireGeneration(1, 1)
		done := make(chan error, 1)
		cl.nodes[1].in().Propose(1, protocol.OpenBatch(protocol.MemberSession(statemachine.Owner{1}, 1)), time.Minute, func(err error) { done <- err })
		require.ErrorIs(t, <-done, errRecovering)
	})
}

func TestRemove_NodeNoticesBeforeNextExchange(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		// Without the delay, an exchange in progress would fetch the last catalog.
		cl.delay = election / 2
		cl.start(1, 2, 3, 4)
		cl.removeMembers(1, 3)
		time.Sleep(exchangeInterval / 4)
		require.True(t, cl.nodes[3].Health().Spare)
	})
}

// A lagging replica must not return a state older than one that the caller has seen.
func TestQuery_MinIndex(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		query := func(id statemachine.NodeID, q protocol.Query) (protocol.Result, error) {
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
			defer cancel()
			return cl.nodes[id].Query(ctx, 1, q)
		}
		index := func(id statemachine.NodeID, q protocol.Query) statemachine.Index {
			result, err := query(id, q)
			require.NoError(t, err)
			return result.Index
		}
		stale := index(1, protocol.Query{Linearizable: true})
		synctest.Wait()
		leader := cl.nodes[1].Status(1).Leader
		lagging := leader%3 + 1
		cl.network.Isolate(address(lagging))
		done := make(chan error, 1)
		cl.nodes[leader].in().Propose(1, protocol.OpenBatch(protocol.MemberSession(statemachine.Owner{1}, leader)), time.Minute, func(err error) { done <- err })
		require.NoError(t, <-done)
		seen := index(leader, protocol.Query{})

		require.Equal(t, stale, index(lagging, protocol.Query{MinIndex: stale}))
		_, err := query(lagging, protocol.Query{MinIndex: seen})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		cl.network.HealAll()
		require.Equal(t, seen, index(lagging, protocol.Query{MinIndex: seen}))
	})
}

func TestWaitHandover_EndsOnceClusterIsLost(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.configure = func(cfg *Config) { cfg.Ephemeral = true }
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		n := cl.nodes[1]
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		mayExit := func(progress time.Duration) bool {
			time.Sleep(election)
			synctest.Wait() // a round would overwrite the progress
			require.NoError(t, n.in().id.Update(func(s *datadir.State) bool {
				s.Retiring.Lasted = progress
				return true
			}))
			return n.WaitHandover(canceled) == nil
		}
		cl.stop(3)
		n.BeginHandover()
		require.False(t, mayExit(time.Second), "the quorum needs this member")
		cl.stop(2)
		require.False(t, mayExit(0), "the others may return")
		require.True(t, mayExit(time.Second))
	})
}

func TestSync_KeepsProcessorIfFastOrSaturated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hasProcessor := make(chan struct{})
		defer close(hasProcessor)
		monitor := clock.NewSchedulingMonitor(func() { <-hasProcessor })
		cfg := Config{Env: hooks.Env{Scheduling: monitor}}
		const fastDisk, slowDisk = true, false

		require.True(t, cfg.syncFreesProcessor(slowDisk), "before any delay") // begins a measurement
		require.False(t, cfg.syncFreesProcessor(fastDisk), "on a fast disk")
		time.Sleep(clock.SaturationDelay)
		require.True(t, cfg.syncFreesProcessor(slowDisk), "after the time slice of one other goroutine")
		time.Sleep(time.Millisecond)
		require.False(t, cfg.syncFreesProcessor(slowDisk), "behind several goroutines")
	})
}
