package host

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// proxy can stall single connections. It gives each its own source address, because memnet stalls
// all connections between two addresses.
type proxy struct {
	network *memnet.Network

	mu    sync.Mutex
	conns []*proxiedConn
}

type proxiedConn struct {
	net.Conn
	from, source, to string
	raft             atomic.Bool // its hello has named the Raft service
}

func (c *proxiedConn) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte(protocol.ServiceRaft)) {
		c.raft.Store(true)
	}
	return c.Conn.Write(p)
}

// proxiedHost is a network whose dials pass through a proxy.
type proxiedHost struct {
	*memnet.Host
	proxy   *proxy
	address string
	dials   atomic.Int64
}

func (h *proxiedHost) Dial(ctx context.Context, to string) (net.Conn, error) {
	source := fmt.Sprintf("%s/%p/%d", h.address, h, h.dials.Add(1))
	conn, err := h.proxy.network.Host(source).Dial(ctx, to)
	if err != nil {
		return nil, err
	}
	c := &proxiedConn{Conn: conn, from: h.address, source: source, to: to}
	h.proxy.mu.Lock()
	defer h.proxy.mu.Unlock()
	h.proxy.conns = append(h.proxy.conns, c)
	return c, nil
}

func (cl *cluster) useProxy() *proxy {
	p := &proxy{network: cl.network}
	cl.networkAt = func(address string) netstream.Network {
		return &proxiedHost{Host: cl.network.Host(address), proxy: p, address: address}
	}
	return p
}

// stall selects the bytes of a node's open connections that a proxy discards.
type stall struct{ raftOnly, inbound, outbound bool }

func (p *proxy) stall(id nodeID, s stall) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range p.conns {
		if s.raftOnly && !c.raft.Load() {
			continue
		}
		dialed := c.from == address(id)
		accepted := c.to == address(id)
		if dialed && s.outbound || accepted && s.inbound {
			p.network.Stall(c.source, c.to)
		}
		if dialed && s.inbound || accepted && s.outbound {
			p.network.Stall(c.to, c.source)
		}
	}
}

// startGroup starts three members, and returns the leader and a follower.
func (cl *cluster) startGroup() (leader, follower nodeID) {
	cl.start(1, 2, 3)
	cl.waitReady(1, 2, 3)
	time.Sleep(election)
	leader = cl.nodes[1].Status(1).Leader
	return leader, leader%3 + 1
}

// write proposes an entry through a node at every interval, until stop is called.
func (cl *cluster) write(via nodeID, interval time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(cl.t.Context())
	n := cl.nodes[via]
	batch, err := statemachine.AppendBatch(nil, statemachine.Batch{})
	require.NoError(cl.t, err)
	var writer sync.WaitGroup
	writer.Go(func() {
		for ctx.Err() == nil {
			n.in().Propose(1, batch, election, func(error) {})
			time.Sleep(interval)
		}
	})
	return func() {
		cancel()
		writer.Wait()
	}
}

func (cl *cluster) applied(id nodeID) statemachine.Index {
	return cl.nodes[id].in().raft.node().Stats(1).AppliedIndex
}

// lagOf returns a voter's lag, or the zero value.
func lagOf(s catalog.Status, id nodeID) catalog.Lag {
	for _, l := range s.Groups[0].Lags {
		if l.Replica.Node() == id {
			return l
		}
	}
	return catalog.Lag{}
}

// healthy reports whether no member knows of any problem or lag.
func (cl *cluster) healthy() bool {
	for _, n := range cl.nodes {
		s := n.Membership()
		hasProblem := slices.ContainsFunc(s.Members, func(m catalog.MemberStatus) bool { return m.Problem != "" })
		if g := s.Groups[0]; hasProblem || g.Leader == 0 || g.Running < len(g.Voters) || len(g.Lags) > 0 {
			return false
		}
	}
	return true
}

func TestLag_StalledProxy(t *testing.T) {
	const (
		reportedWithin = 4 * election
		caughtUpWithin = 10 * time.Second
	)
	all := stall{inbound: true, outbound: true}
	raft := stall{raftOnly: true, inbound: true, outbound: true}
	for name, tc := range map[string]struct {
		stall           stall
		leader, restart bool
	}{
		"all streams":          {stall: all},
		"all streams, restart": {stall: all, restart: true},
		"all streams, leader":  {stall: all, leader: true},
		"Raft":                 {stall: raft},
		"Raft, restart":        {stall: raft, restart: true},
		"Raft, leader":         {stall: raft, leader: true},
		"Raft to the follower": {stall: stall{raftOnly: true, inbound: true}},
		"Raft to the leader":   {stall: stall{raftOnly: true, outbound: true}},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				proxy := cl.useProxy()
				leader, follower := cl.startGroup()
				victim := follower
				other := follower%3 + 1
				if tc.leader {
					victim = leader
				}
				require.True(t, cl.healthy())

				start := time.Now()
				proxy.stall(victim, tc.stall)
				stopWriting := cl.write(other, election/10)
				defer stopWriting()
				if tc.restart {
					cl.stop(victim)
					cl.start(victim)
				}
				cl.waitFor(func() bool { return lagOf(cl.nodes[other].Membership(), victim).Cause == catalog.LagSilent })
				reported := time.Since(start)
				if !tc.leader { // otherwise an election comes first
					require.LessOrEqual(t, reported, reportedWithin)
				}
				status := cl.nodes[other].Membership()
				if tc.stall.raftOnly { // otherwise Admin waits for the victim's report, and the stall can end meanwhile
					result, err := cl.nodes[other].Admin(t.Context(), protocol.AdminRequest{})
					require.NoError(t, err)
					status = result.Status
				}
				require.NotZero(t, lagOf(status, victim).Entries)
				require.Equal(t, 2, status.Groups[0].Running)
				require.Contains(t, status.Members[victim-1].Problem, "does not respond to the leader")

				missed := cl.applied(other)
				cl.waitFor(func() bool { return cl.applied(victim) >= missed && cl.healthy() })
				t.Logf("reported after %v, healthy after %v", reported, time.Since(start))
				require.LessOrEqual(t, time.Since(start), caughtUpWithin)
			})
		})
	}
}

func TestLag_NoneOnDistantBusyMembers(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		for _, from := range cl.peers {
			for _, to := range cl.peers {
				cl.network.Delay(address(from), address(to), 130*time.Millisecond, 150*time.Millisecond)
			}
		}
		cl.configure = func(cfg *Config) { cfg.Env.DisableLeaderBalancing = true }
		leader, _ := cl.startGroup()
		cl.waitFor(cl.healthy)
		requireHealthy := func(d time.Duration) {
			for start := time.Now(); time.Since(start) < d; time.Sleep(election / 20) {
				require.True(t, cl.healthy())
			}
		}
		stop := cl.write(leader, 10*time.Millisecond)
		defer stop()
		requireHealthy(4 * election)
		stop()
		requireHealthy(4 * election)
	})
}

func TestLag_Snapshot(t *testing.T) {
	for name, fails := range map[string]bool{"slow": false, "failing": true} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				release := make(chan struct{})
				finish := sync.OnceFunc(func() { close(release) })
				defer finish()
				cl.configure = func(cfg *Config) {
					cfg.Env.SnapshotEntries = 16
					cfg.Env.InterceptRaft = func(_, service string, frame []byte, send func([]byte) error) error {
						if service == protocol.ServiceSnapshot {
							select {
							case <-release:
							default:
								if fails {
									return netstream.ErrUnreachable
								}
								<-release
							}
						}
						return send(frame)
					}
				}
				leader, follower := cl.startGroup()
				stop := cl.write(leader, election) // the applied index skips the leader's empty entry
				time.Sleep(election / 2)
				stop()
				before := cl.applied(follower)
				cl.stop(follower)
				stop = cl.write(leader, 20*time.Millisecond)
				time.Sleep(4 * election)
				stop()
				cl.start(follower)
				time.Sleep(election)

				lag := func() catalog.Lag { return lagOf(cl.nodes[follower].Membership(), follower) }
				require.EqualValues(t, cl.applied(leader)-before, lag().Entries)
				if fails {
					cl.waitFor(func() bool { return lag().Cause == catalog.LagNotStoring })
				}
				for range 30 {
					s := cl.nodes[leader].Membership()
					require.Equal(t, fails, lag().Stalled())
					require.Equal(t, fails, s.Members[follower-1].Problem != "")
					require.Equal(t, fails, s.Groups[0].Running == 2)
					time.Sleep(election)
				}
				finish()
				cl.waitFor(cl.healthy)
				cl.waitFor(func() bool { return cl.nodes[follower].in().raft.node().Stats(1).SnapshotsInstalled > 0 })
			})
		})
	}
}

// The follower answers heartbeats, but its entries are lost or it does not apply them.
func TestLag_RespondsWithoutProgress(t *testing.T) {
	for want, advice := range map[catalog.LagCause]string{catalog.LagNotStoring: "stores no entries", catalog.LagNotApplying: "applies no entries"} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			var victim atomic.Uint64
			defer victim.Store(0)
			cl.configure = func(cfg *Config) {
				cfg.Env.DisableLeaderBalancing = true
				cfg.Env.OnApply = func(_, _, _ uint64) {
					for want == catalog.LagNotApplying && victim.Load() == uint64(cfg.Node) {
						time.Sleep(election)
					}
				}
				cfg.Env.InterceptRaft = func(to, _ string, frame []byte, send func([]byte) error) error {
					if want != catalog.LagNotStoring || to != address(nodeID(victim.Load())) || raftnode.FrameType(frame[0]) != raftnode.FrameRaft {
						return send(frame)
					}
					var batch raftpb.MessageBatch
					raftpb.MustUnmarshal(&batch, frame[1:])
					batch.Requests = slices.DeleteFunc(batch.Requests, func(m raftpb.Message) bool { return m.Type == raftpb.Replicate })
					return send(slices.Concat(frame[:1], raftpb.MustMarshal(&batch)))
				}
			}
			leader, follower := cl.startGroup()
			victim.Store(uint64(follower))
			defer cl.write(leader, election/2)()
			time.Sleep(14 * election)
			s := cl.nodes[leader].Membership()
			require.Equal(t, want, lagOf(s, follower).Cause)
			require.InDelta(t, 28, lagOf(s, follower).Entries, 3)
			require.Contains(t, s.Members[follower-1].Problem, advice)

			victim.Store(0)
			time.Sleep(3 * election)
			require.True(t, cl.healthy())
		})
	}
}

func TestElectionTimeout_RollingChange(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.startGroup()
		cl.configure = func(cfg *Config) { cfg.ElectionTimeout = 2 * election }
		for i, want := range [][]string{
			{"ElectionTimeout is 2s on node-1 and 1s on node-2"},
			{"ElectionTimeout is 2s on node-1 and 1s on node-3"},
			nil,
		} {
			id := nodeID(i + 1)
			cl.stop(id)
			cl.start(id)
			cl.waitReady(1, 2, 3)
			time.Sleep(exchangeInterval)
			var problems []string
			for _, w := range cl.nodes[1].Membership().Warnings {
				problems = append(problems, w.Problem)
			}
			require.Equal(t, want, problems)
		}
		cl.stop(2)
		time.Sleep(election)
		require.Empty(t, cl.nodes[1].Membership().Warnings, "a member that is down has no value")
	})
}

// The peers must know, or they would make the member a leader again, or move replicas to it.
func TestReport_SlowMemberIsDraining(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		slow, follower := cl.startGroup()
		for other := range cl.nodes {
			if other != slow {
				cl.network.Delay(address(slow), address(other), election/8, election/8)
				cl.network.Delay(address(other), address(slow), election/8, election/8)
			}
		}
		defer cl.write(follower, election/2)() // only log writes start a measurement of the latencies
		report := func() catalog.Report { return cl.nodes[follower].in().gate.Report(slow) }
		cl.waitFor(func() bool { return report().Slow })
		require.True(t, report().Draining)
	})
}
