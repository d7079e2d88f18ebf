package host

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// moves says whose address each member takes.
type moves map[nodeID]nodeID

// withMoves runs test for an exchange between two members and for one among three. restart restarts
// the members that move, at once or one by one, and calls moved just before each starts.
func withMoves(t *testing.T, test func(t *testing.T, cl *cluster, m moves, restart func(moved func(nodeID)))) {
	for _, m := range []moves{{1: 2, 2: 1}, {1: 2, 2: 3, 3: 1}} {
		for _, rolling := range []bool{false, true} {
			t.Run(fmt.Sprintf("members=%d,rolling=%t", len(m), rolling), func(t *testing.T) {
				withCluster(t, func(t *testing.T, cl *cluster) {
					ids := cl.peers[:len(m)]
					test(t, cl, m, func(moved func(nodeID)) {
						if !rolling {
							cl.stop(ids...)
						}
						for _, id := range ids {
							for _, other := range []nodeID{id, m[id]} {
								if rolling && other >= id && cl.nodes[other] != nil { // it still has its old address
									cl.stop(other)
								}
							}
							moved(id)
							cl.start(id)
							if rolling && len(cl.nodes) > 1 {
								cl.requireServing()
							}
						}
						cl.requireServing()
					})
				})
			})
		}
	}
}

// requireServing asserts that the replicas of all running nodes soon have a quorum, and keep it.
func (cl *cluster) requireServing() {
	start := time.Now()
	for id := range cl.nodes {
		cl.waitReady(id)
	}
	require.Less(cl.t, time.Since(start), 6*election)
	for range 20 {
		time.Sleep(election / 10)
		for id, n := range cl.nodes {
			ctx, cancel := context.WithTimeout(cl.t.Context(), election/2)
			err := n.in().syncCatalog(ctx)
			cancel()
			require.NoError(cl.t, err, "node %d", id)
		}
	}
}

func TestAddresses_Exchanged(t *testing.T) {
	withMoves(t, func(t *testing.T, cl *cluster, m moves, restart func(func(nodeID))) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		want := addressesIn(cl.nodes[1].in().id.State().Catalog)
		for id, previous := range m {
			want[id] = address(previous)
		}
		cl.configure = func(cfg *Config) {
			cfg.Listen = want[cfg.Node]
			cfg.Advertise = cfg.Listen
		}
		restart(func(nodeID) {})
		for _, n := range cl.nodes {
			c := n.in().id.State().Catalog
			require.Equal(t, want, addressesIn(c))
			require.Equal(t, want, n.in().publisher.describe(c).Members)
		}
	})
}

func addressesIn(c *catalog.Catalog) map[nodeID]string {
	addresses := map[nodeID]string{}
	for _, m := range c.Members {
		addresses[m.ID] = m.Address
	}
	return addresses
}

// The members keep their names, as the pods of a StatefulSet do.
func TestAddresses_ExchangedBehindNames(t *testing.T) {
	withMoves(t, func(t *testing.T, cl *cluster, m moves, restart func(func(nodeID))) {
		var records sync.Map // name to IP address
		setIP := func(id, host nodeID) { records.Store(fmt.Sprint("node-", id), fmt.Sprint("10.0.0.", host)) }
		lookup := func(name string) string {
			ip, _ := records.Load(name)
			return ip.(string)
		}
		cl.network.SetLookup(func(_ context.Context, _, name string) ([]string, error) {
			time.Sleep(time.Millisecond) // so a dial first reaches the previous address
			return []string{lookup(name)}, nil
		})
		cl.configure = func(cfg *Config) { cfg.Listen = net.JoinHostPort(lookup(fmt.Sprint("node-", cfg.Node)), "1") }
		for _, id := range cl.peers {
			setIP(id, id)
		}
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		want := map[nodeID]string{1: address(1), 2: address(2), 3: address(3)}
		restart(func(id nodeID) { setIP(id, m[id]) })
		for _, n := range cl.nodes {
			c := n.in().id.State().Catalog
			require.Equal(t, want, addressesIn(c))
			require.Equal(t, want, n.in().publisher.describe(c).Members)
		}
	})
}

// useIPAddresses puts each node N at 10.0.0.N, to which the name node-N resolves. The name "all"
// resolves to every node. change can edit the configuration, in which the seeds and Advertise are
// names.
func (cl *cluster) useIPAddresses(change func(*Config)) {
	cl.network.SetLookup(func(ctx context.Context, _, name string) ([]string, error) {
		wait.Sleep(ctx, election) // longer than a round waits for the name in Advertise
		if name == "all" {
			return []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}, nil
		}
		return []string{strings.Replace(name, "node-", "10.0.0.", 1)}, nil
	})
	cl.configure = func(cfg *Config) {
		cfg.Listen = ipAddress(cfg.Node)
		change(cfg)
	}
}

func ipAddress(id nodeID) string { return fmt.Sprintf("10.0.0.%d:1", id) }

// Behind NAT, a process may be unable to dial the address that it advertises.
func TestAddresses_NoHairpinNAT(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.useIPAddresses(func(cfg *Config) {
			cl.network.BlackHole(cfg.Listen, cfg.Listen)
			if cfg.Node == 3 {
				cfg.Advertise = cfg.Listen // the others advertise names
			}
		})
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		for _, n := range cl.nodes {
			require.NoError(t, n.Health().SeedsErr)
		}
	})
}

// All nodes make the same mistake, and the errors of node 1 must name the cure.
func TestAddresses_Mistakes(t *testing.T) {
	for name, tc := range map[string]struct {
		noHairpin bool
		change    func(*Config)
		want      string
	}{
		"NAT, and Advertise is private": {
			noHairpin: true,
			change:    func(cfg *Config) { cfg.Advertise = fmt.Sprintf("172.17.0.%d:1", cfg.Node) },
			want:      "do not lead to this process.*behind NAT set Advertise",
		},
		"NAT, and Advertise names all processes": {
			noHairpin: true,
			change:    func(cfg *Config) { cfg.Advertise = "all:1" },
			want:      "no answer from 10.0.0.1:1", // it could be that of another process
		},
		"NAT, and a sole member advertises a name": {
			noHairpin: true,
			change: func(cfg *Config) {
				cfg.Bootstrap.Size = 1
				cfg.Seeds = []string{cfg.Advertise}
			},
			want: "no answer from 10.0.0.1:1", // it could be that of its predecessor
		},
		"same Advertise": {
			change: func(cfg *Config) { cfg.Advertise = address(1) },
			want:   "3 processes advertise only node-1:1: set Advertise",
		},
		"wrong port in Advertise": {
			change: func(cfg *Config) { cfg.Advertise += "0" },
			want:   "answered at 10.0.0.2:1, so check its Advertise",
		},
		"wrong port in the seeds": {
			change: func(cfg *Config) { cfg.Seeds = []string{"all:2"} },
			want:   "no answer from 10.0.0.1:2.*Listen has the right port",
		},
		"seed is a load balancer that picks this process": {
			change: func(cfg *Config) { cfg.Seeds = []string{address(1)} },
			want:   "1 of 3 processes.*no load balancer.*tasks.NAME",
		},
		"seeds omit the process": {
			change: func(cfg *Config) { cfg.Seeds = []string{address(2)} },
			want:   "do not lead to this process: .*lists every process.*Swarm.*/livez",
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				cl.useIPAddresses(tc.change)
				if tc.noHairpin {
					cl.network.BlackHole(ipAddress(1), ipAddress(1))
				}
				cl.start(1, 2, 3)
				time.Sleep(30 * election)
				health := cl.nodes[1].Health()
				require.Regexp(t, tc.want, fmt.Sprint(health.SeedsErr, health.MemberErr, health.Peers))
			})
		})
	}
}
