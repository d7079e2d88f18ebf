package admission

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

func copyAddress(id catalog.NodeID) string { return fmt.Sprintf("copy-%d:1", id) }

// withCopies returns a cluster with copies of the given directories. If ownPeers is set, the copies
// are configured with each other's addresses.
func (cl *cluster) withCopies(ownPeers bool, ids ...catalog.NodeID) *cluster {
	copies := *cl
	copies.dirs = map[catalog.NodeID]string{}
	copies.peers = maps.Clone(cl.peers)
	for _, id := range ids {
		copies.dirs[id] = cl.copyDir(id)
		if ownPeers {
			copies.peers[id] = copyAddress(id)
		}
	}
	return &copies
}

func (cl *cluster) startCopy(id catalog.NodeID) *node {
	return cl.startAt(id, cl.dirs[id], copyAddress(id))
}

// requireUndisturbed checks that the nodes have recorded and reach each other, and have been given
// no catalog or verdict.
func requireUndisturbed(t *testing.T, nodes ...*node) {
	t.Helper()
	for _, n := range nodes {
		require.Nil(t, n.rejected.Load(), "node %d", n.node)
		require.Nil(t, n.offered.Load(), "node %d", n.node)
		for _, other := range nodes {
			if other != n {
				require.Equal(t, other.id.Start, n.id.State().Peers[other.id.State().Directory])
				require.False(t, n.Unreachable(other.node))
				got, _ := n.Resolve(other.node)
				require.Equal(t, other.Reports()[other.node].Address, got)
			}
		}
	}
}

func TestIncumbent_CopiesAreRefused(t *testing.T) {
	for _, ownPeers := range []bool{false, true} {
		for _, ids := range [][]catalog.NodeID{{2}, {1, 3}, {1, 2, 3}} {
			withCluster(t, func(t *testing.T, cl *cluster) {
				one, two, three := cl.start(1), cl.start(2), cl.start(3)
				copies := cl.withCopies(ownPeers, ids...)
				copies.changeCatalog(func(c *catalog.Catalog) { c.Version++ })
				cl.network.Partition(copyAddress(ids[0]), address(ids[0])) // only a peer can refuse this one
				for _, id := range ids {
					require.Equal(t, protocol.CodeDuplicateNode, codeOf(copies.startCopy(id).rejected.Load()), "copy %d", id)
				}
				requireUndisturbed(t, one, two, three)
				two.stop()
				requireUndisturbed(t, one, cl.start(2), three)
			})
		}
	}
}

// Closing the Raft node cancels its dials and waits for them, before the Gate stops.
func TestIncumbent_CheckCanBeCanceled(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, two := cl.start(1), cl.start(2)
		restarted := two.introduction()
		restarted.Incarnation++
		cl.network.BlackHole(address(1), address(2))
		const patience = identifyTimeout / 10
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		start := time.Now()
		require.NotNil(t, one.checkStart(ctx, candidate{node: 2, introduction: restarted}))
		require.Equal(t, patience, time.Since(start))
		require.Equal(t, two.id.Start, one.id.State().Peers[restarted.Directory])
	})
}

func TestIncumbent_CopyFindsItsOriginal(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one := cl.start(1)
		duplicate := cl.withCopies(false, 1).startCopy(1)
		require.Equal(t, protocol.CodeDuplicateNode, codeOf(duplicate.rejected.Load()))
		requireUndisturbed(t, one)
	})
}

// The copies have admitted each other and committed a catalog before they reach the originals. At
// that moment one original is down, and then it restarts.
func TestIncumbent_CopiesThatRanApart(t *testing.T) {
	for _, ids := range [][]catalog.NodeID{{1, 3}, {1, 2, 3}} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			one, two, three := cl.start(1), cl.start(2), cl.start(3)
			copies := cl.withCopies(true, ids...)
			copies.changeCatalog(func(c *catalog.Catalog) { c.Version++ })
			for _, id := range ids {
				for original := range cl.dirs {
					cl.network.Partition(copyAddress(id), address(original))
				}
			}
			running := map[catalog.NodeID]*node{}
			for _, id := range ids {
				running[id] = copies.startCopy(id)
			}
			require.False(t, running[1].Unreachable(3))

			one.stop()
			cl.network.Heal(copyAddress(1), address(2))
			if running[2] != nil {
				running[2].stop() // so that copy 1 tries the address in the catalog
			}
			time.Sleep(exchangeInterval)
			require.NotNil(t, running[1].Rejection(2))
			cl.network.HealAll()
			one = cl.start(1)
			time.Sleep(exchangeInterval)
			requireUndisturbed(t, one, two, three)
		})
	}
}

func TestIncumbent_RefusedCopyRestarts(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, two := cl.start(1), cl.start(2)
		copies := cl.withCopies(false, 2)
		cl.network.Partition(copyAddress(2), address(2))
		copies.startCopy(2).stop()

		two.stop()
		duplicate := copies.startCopy(2)
		require.Nil(t, duplicate.rejected.Load(), "the original may only be restarting")
		two = cl.start(2)
		requireUndisturbed(t, one, two)
		require.Equal(t, protocol.CodeDuplicateNode, codeOf(duplicate.rejected.Load()))
		duplicate.stop()

		two.stop()
		duplicate = copies.startCopy(2)
		time.Sleep(absenceRetries * one.cfg.RetryInterval)
		require.Equal(t, protocol.CodeStaleDataDir, codeOf(duplicate.rejected.Load()), "the original is gone")
	})
}

// Node 3 refuses a copy, which stops while node 1 is still looking for the original.
func TestIncumbent_StoppedCopyIsNotRecorded(t *testing.T) {
	for name, tc := range map[string]struct {
		advertised       string
		copyVanishes     bool // the closing of its streams does not reach node 1
		originalRestarts bool
	}{
		"own address":             {advertised: copyAddress(2)},
		"unchanged configuration": {advertised: address(2)},
		"host vanishes":           {advertised: copyAddress(2), copyVanishes: true},
		"original restarts":       {advertised: copyAddress(2), originalRestarts: true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				one, two, three := cl.start(1), cl.start(2), cl.start(3)
				cl.network.BlackHole(address(1), address(2))
				// The copy's request must reach node 1 before the copy stops.
				const delay = 10 * time.Millisecond
				cl.network.Delay(copyAddress(2), address(2), delay, delay)
				cl.network.Delay(copyAddress(2), address(3), delay, delay)
				if tc.copyVanishes {
					time.AfterFunc(delay/2, func() { cl.network.Stall(copyAddress(2), address(1)) })
				}
				duplicate := cl.startAdvertising(2, cl.copyDir(2), copyAddress(2), tc.advertised)
				require.Equal(t, protocol.CodeDuplicateNode, codeOf(duplicate.rejected.Load()))
				if tc.copyVanishes {
					cl.network.Isolate(copyAddress(2))
				}
				if tc.originalRestarts {
					two.stop()
				}
				time.Sleep(connectedIdentifyTimeout)

				cl.network.Heal(address(1), address(2))
				if tc.originalRestarts {
					two = cl.start(2)
				}
				time.Sleep(2 * exchangeInterval)
				requireUndisturbed(t, one, two, three)
			})
		})
	}
}

// Node 1 cannot reach the original, and pings a copy, which this test plays.
func TestIncumbent_PingDoesNotAdmit(t *testing.T) {
	for _, name := range []string{"no answer", "large answer", "refused before the answer"} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				one, two := cl.start(1), cl.start(2)
				cl.network.Partition(address(1), address(2))
				request := message{
					Start:   datadir.Start{Incarnation: two.id.Incarnation + 1, BootID: uuid.New()},
					Earlier: []uuid.UUID{two.id.BootID},
					Report:  catalog.Report{Address: copyAddress(2), Directory: two.id.State().Directory},
					Peers:   two.recordedStarts(),
				}
				frame, err := cbor.Marshal(request)
				require.NoError(t, err)
				stream, _, err := cl.endpoint(2, copyAddress(2)).Dial(t.Context(), address(1), protocol.ServiceReports, nil)
				require.NoError(t, err)
				defer stream.Close()
				require.NoError(t, stream.Send(frame))
				ping, err := two.receive(stream)
				require.NoError(t, err)
				require.True(t, ping.Ping)

				switch name {
				case "no answer":
					time.AfterFunc(2*pingTimeout, stream.Close)
					_, err = two.receive(stream)
					require.ErrorIs(t, err, io.EOF, "node 1 must close the stream")
				case "large answer":
					require.NoError(t, stream.Send(make([]byte, maxPingAnswerBytes+1)))
				case "refused before the answer":
					cl.network.HealAll()
					require.Equal(t, protocol.CodeDuplicateNode, one.checkStart(t.Context(), request.sender(2, "")).Code)
					require.NoError(t, stream.Send([]byte("answer")))
				}
				cl.network.HealAll()
				settle()
				requireUndisturbed(t, one, two)
			})
		})
	}
}

// Node 1 cannot dial node 2 until it has accepted a request from its current host.
func TestIncumbent_MemberMovesDuringDNSOutage(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, two := cl.start(1), cl.start(2)
		cl.network.SetLookup(func(_ context.Context, _, host string) ([]string, error) {
			if host == "moved" {
				return nil, errors.New("server failure")
			}
			return []string{host}, nil
		})
		for _, at := range []string{"first-host:1", "second-host:1"} {
			two.stop()
			two = cl.startAdvertising(2, cl.dirs[2], at, "moved:1")
			requireUndisturbed(t, one, two)
		}
	})
}

// Node 1 cannot reach node 2, and admits a copy. Node 3 knows better.
func TestIncumbent_OriginalWithQuorumKeepsRunning(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, two, three := cl.start(1), cl.start(2), cl.start(3)
		cl.network.Partition(address(1), address(2))
		cl.network.Partition(copyAddress(2), address(2))
		cl.network.Partition(copyAddress(2), address(3))
		duplicate := cl.withCopies(false, 2).startCopy(2)
		require.Equal(t, duplicate.id.Start, one.id.State().Peers[two.id.State().Directory])
		time.Sleep(exchangeInterval)
		require.Equal(t, protocol.CodeDuplicateNode, two.Rejection(1).Code)
		requireUndisturbed(t, two, three)
	})
}

// The streams of the previous process stay open, as after a power loss.
func TestIncumbent_RestartIsNotDelayed(t *testing.T) {
	for name, tc := range map[string]struct {
		at     string
		silent bool // the previous address does not refuse connections
		want   time.Duration
	}{
		"same address":                 {address(2), false, 0},
		"new address":                  {"moved:1", false, 0},
		"new address, old one is gone": {"moved:1", true, connectedIdentifyTimeout},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				one, two := cl.start(1), cl.start(2)
				cl.network.Stall(address(1), address(2))
				cl.network.Stall(address(2), address(1))
				if tc.silent {
					cl.network.Isolate(address(2))
				}
				two.stop()
				require.False(t, one.Unreachable(2), "the stream must still be open")

				before := one.id.State().Peers[two.id.State().Directory]
				start := time.Now()
				admitted := make(chan time.Duration, 1)
				go func() {
					for one.id.State().Peers[two.id.State().Directory] == before && time.Since(start) < time.Minute {
						time.Sleep(time.Millisecond)
					}
					admitted <- time.Since(start)
				}()
				cl.startAt(2, cl.dirs[2], tc.at)
				require.LessOrEqual(t, <-admitted, tc.want+10*time.Millisecond)
			})
		})
	}
}
