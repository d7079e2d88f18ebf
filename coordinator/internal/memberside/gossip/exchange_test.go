package gossip

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// Node 1 was down while node 3 was replaced. Either direction must be enough to pass on
// the catalog, because the outdated node may not know any current address.
func TestExchange_OutdatedCatalogNeverStopsPeer(t *testing.T) {
	for _, caller := range []catalog.NodeID{1, 3} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			three := cl.startAt(3, t.TempDir(), address(3))
			three.stop()
			one := cl.start(1)
			cl.changeCatalog(func(c *catalog.Catalog) { c.Version, c.Members[2].Store = 2, three.id.State().Store })
			cl.network.Isolate(address(3))
			three = cl.startAt(3, three.id.Dir, address(3))
			map[catalog.NodeID]*node{1: three, 3: one}[caller].peers[caller].cancel()
			cl.network.HealAll()
			time.Sleep(exchangeInterval)

			_, err := three.dialRaft(1)
			require.Equal(t, protocol.CodeDirectory, codeOf(err))
			settle()
			require.Equal(t, cl.catalog, one.offered.Load())
			require.Nil(t, three.offered.Load())
			one.update(func(s *datadir.State) { s.SetCatalog(cl.catalog) })
			conn, err := three.dialRaft(1)
			require.NoError(t, err)
			require.True(t, one.receives(conn))
		})
	}
}

// Disagreement must not make two nodes trigger each other's exchanges.
func TestExchange_Idle(t *testing.T) {
	for name, tc := range map[string]struct {
		prepare func(*cluster)
		want    netstream.Code
	}{
		"healthy":            {func(*cluster) {}, 0},
		"wiped":              {func(cl *cluster) { cl.dirs[2] = cl.t.TempDir() }, protocol.CodeDirectory},
		"other cluster":      {func(cl *cluster) { cl.changeCatalog(func(c *catalog.Catalog) { c.ID++ }) }, netstream.CodeCluster},
		"catalog not stored": {func(cl *cluster) { cl.changeCatalog(func(c *catalog.Catalog) { c.Version++ }) }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				one := cl.start(1)
				tc.prepare(cl)
				two := cl.start(2)
				before := one.exchanges(2)
				time.Sleep(3 * exchangeInterval)
				require.EqualValues(t, 3, one.exchanges(2)-before)
				require.Equal(t, tc.want, codeOf(one.Peers()[0].Err))
				require.Equal(t, tc.want != 0, one.Unreachable(2))
				require.Equal(t, tc.want == netstream.CodeCluster, len(one.Reports()) == 1)
				require.EqualValues(t, min(tc.want, 1), strings.Count(one.log.String(), "peer handshake rejected"))
				require.Nil(t, two.rejected.Load())
			})
		})
	}
}

func TestExchange_TracksPeers(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, two, three := cl.start(1), cl.start(2), cl.start(3)
		report := two.Reports()[2]
		report.Draining = true
		two.Publish(report)
		settle()
		require.Equal(t, report, one.Reports()[2])

		three.stop()
		require.ErrorIs(t, one.Peers()[1].Err, netstream.ErrUnreachable)
		cl.start(3)
		require.True(t, one.Peers()[1].Reachable)
		require.Empty(t, one.log.String(), "a restart is routine")

		cl.network.BlackHole(address(2), address(1))
		refreshed := one.Refresh(t.Context(), time.Second, func(catalog.NodeID) bool { return true })
		require.Equal(t, []catalog.NodeID{1, 3}, slices.Sorted(maps.Keys(refreshed)))
		time.Sleep(time.Minute)
		require.True(t, one.Unreachable(2))
		require.Len(t, one.Reports(), 2)
		cl.network.HealAll()
		time.Sleep(exchangeInterval)
		for _, text := range []string{"peer unreachable", "peer connection restored"} {
			require.Equal(t, 1, strings.Count(one.log.String(), text), text)
		}
	})
}

// Between the stop of its gate and its exit, a node answers with CodeFailed.
func TestExchange_LogsStoppedPeerLikeUnreachableOne(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one := cl.start(1)
		two := cl.start(2)
		cl.start(3)
		two.Stop()
		time.Sleep(unreachableLogDelay / 2)
		require.Equal(t, protocol.CodeFailed, codeOf(one.Peers()[0].Err))
		require.Empty(t, one.log.String())

		time.Sleep(unreachableLogDelay)
		require.Regexp(t, `^.*peer unreachable.*the member has stopped.*\n$`, one.log.String())
	})
}

// Node 2 moves, and its listed address leads elsewhere.
func TestExchange_FindsMovedPeer(t *testing.T) {
	for name, tc := range map[string]struct {
		occupy func(*cluster)
		want   netstream.Code
	}{
		"nothing":      {func(*cluster) {}, 0},
		"other node":   {func(cl *cluster) { cl.startAt(3, cl.dirs[3], address(2)) }, protocol.CodeAddress},
		"own node ID":  {func(cl *cluster) { cl.startAt(1, cl.copyDir(1), address(2)).Stop() }, protocol.CodeAddress},
		"same node ID": {func(cl *cluster) { cl.startAt(2, cl.t.TempDir(), address(2)) }, protocol.CodeDirectory},
		"stopped node": {func(cl *cluster) { cl.startAt(2, cl.t.TempDir(), address(2)).Stop() }, protocol.CodeFailed},
		"other cluster": {func(cl *cluster) {
			other := *cl
			other.changeCatalog(func(c *catalog.Catalog) { c.ID++ })
			other.startAt(2, cl.t.TempDir(), address(2))
		}, netstream.CodeCluster},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, cl *cluster) {
				tc.occupy(cl)
				one := cl.start(1)
				require.Equal(t, tc.want, codeOf(one.Peers()[0].Err))
				cl.startAt(2, cl.dirs[2], "moved:1")
				for range 30 {
					got, err := one.Resolve(2)
					require.NoError(t, err)
					require.Equal(t, "moved:1", got)
					require.False(t, one.Unreachable(2))
					settle()
				}
			})
		})
	}
}

func TestExchange_PeerMovesDuringDial(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.network.Isolate(address(2))
		one := cl.start(1)
		cl.startAt(2, cl.dirs[2], "moved:1")
		require.True(t, one.Peers()[0].Reachable)
	})
}

func TestServe_RejectsMalformedRequests(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one := cl.start(1)
		encode := func(change func(*message)) string {
			m := message{Start: datadir.Start{Incarnation: 1}, Report: catalog.Report{Address: "a:1", Store: cl.catalog.Members[1].Store}}
			change(&m)
			frame, err := cbor.Marshal(m)
			require.NoError(t, err)
			return string(frame)
		}
		request := func(frame string) error {
			stream, _, err := cl.endpoint(2, address(2)).Dial(t.Context(), address(1), protocol.ServiceReports, nil)
			require.NoError(t, err)
			defer stream.Close()
			_ = stream.Send([]byte(frame))
			_, err = stream.Receive(maxMessageBytes, nil)
			return err
		}
		valid := encode(func(*message) {})
		for _, frame := range []string{
			"", "\xa1", "\xf6", "\x80", valid + strings.Repeat(" ", maxMessageBytes),
			encode(func(m *message) { m.Report.Address = "" }),
			encode(func(m *message) { m.Report.Store = "xyz" }),
			encode(func(m *message) { m.Start.Incarnation = 0 }),
			encode(func(m *message) { m.Reason = "\xff" }),
			encode(func(m *message) { m.Catalog = &catalog.Catalog{ID: cl.catalog.ID, Version: 9} }),
		} {
			require.Error(t, request(frame), "%.300s", frame)
		}
		require.Nil(t, one.offered.Load())
		require.Empty(t, one.id.State().Peers)
		const unknownField = "\x18\x63\xf5" // 99: true
		require.NoError(t, request(string([]byte{valid[0] + 1})+unknownField+valid[1:]))
	})
}

func TestExchange_ReportsDownPeer(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one := cl.start(1)
		require.Zero(t, one.closedAt(2), "never connected")
		two := cl.start(2)
		requireDown := func(fault func()) {
			t.Helper()
			settle()
			require.Zero(t, one.closedAt(2))
			start := time.Now()
			fault()
			time.Sleep(time.Millisecond)
			require.Equal(t, start, one.closedAt(2))
		}
		requireDown(func() { cl.network.Partition(address(1), address(2)) })
		cl.network.HealAll()
		requireDown(two.Stop)
		two.stop()
		two = cl.start(2)
		requireDown(two.stop)

		cl.start(2)
		cl.network.Isolate(address(2))
		time.Sleep(3 * exchangeInterval)
		require.True(t, one.Unreachable(2))
		require.Zero(t, one.closedAt(2), "a timeout is not a refusal")
	})
}

// A catalog that a node accepts from a peer can be used, stored and read again.
func FuzzMessage(f *testing.F) {
	const directory = otherStore
	seed, err := cbor.Marshal(message{
		Start:  datadir.Start{Incarnation: 1},
		Report: catalog.Report{Address: "a:1", Store: directory},
		Catalog: &catalog.Catalog{
			ID: 1, Version: 1, Settings: catalog.Settings{Size: 1, MaxTTL: time.Minute},
			Members: []catalog.Member{{ID: 1, Address: "a:1", Store: directory}},
			Groups:  []catalog.Group{{Initial: []catalog.ReplicaID{1}, Replicas: []catalog.Replica{{ID: 1, Store: directory, Voter: true}}}},
		},
	})
	require.NoError(f, err)
	_, err = decodeMessage(seed)
	require.NoError(f, err)
	f.Add(seed)
	f.Fuzz(func(t *testing.T, frame []byte) {
		m, err := decodeMessage(frame)
		if err != nil || m.Catalog == nil {
			return
		}
		m.Catalog.Status(catalog.Reports{1: m.Report}, 0) // it must not panic
		stored, err := catalog.Decode(m.Catalog.Encode())
		require.NoError(t, err)
		require.Equal(t, m.Catalog.Encode(), stored.Encode())
	})
}

// Only the transport decides whether a stream has failed. It sees each byte, and not only each
// message.
func TestExchange_SlowLink(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		const bytesPerSecond = 4 << 10
		one, two := cl.start(1), cl.start(2)
		cl.network.Limit(address(2), address(1), bytesPerSecond)
		report := two.Reports()[2]
		report.Replicas = map[statemachine.GroupID]catalog.ReplicaReport{}
		for group := range statemachine.GroupID(5000) {
			report.Replicas[group+1] = catalog.ReplicaReport{ID: 2, Term: 1}
		}
		start := time.Now()
		two.Publish(report)
		for len(one.Reports()[2].Replicas) == 0 {
			require.Less(t, time.Since(start), 5*time.Minute)
			require.False(t, one.Unreachable(2) || two.Unreachable(1))
			settle()
		}
		require.Greater(t, time.Since(start), 15*time.Second, "the report must take longer than any timeout")
	})
}

// Node 2 stops, and node 3 takes its address.
func TestResolve_AddressTakenByOtherMember(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one := cl.start(1)
		cl.start(2).stop()
		cl.network.Partition(address(2), address(1)) // node 1 does not learn of the move
		three := cl.startAt(3, cl.dirs[3], address(2))
		for _, service := range []string{protocol.ServiceRaft, protocol.ServiceSnapshot} {
			_, err := one.DialRaft(t.Context(), address(2), service)
			require.Equal(t, protocol.CodeAddress, codeOf(err), service)
		}

		cl.network.HealAll()
		settle()
		got, err := one.Resolve(3)
		require.NoError(t, err)
		require.Equal(t, address(2), got)
		stream, err := one.DialRaft(t.Context(), got, protocol.ServiceRaft)
		require.NoError(t, err)
		require.True(t, three.receives(stream))
		_, err = one.Resolve(2)
		require.Error(t, err, "messages for node 2 would share the stream to node 3")

		cl.startAt(2, cl.dirs[2], address(3))
		got, err = one.Resolve(2)
		require.NoError(t, err)
		require.Equal(t, address(3), got)

		// The listed address of node 3 leads to node 2. That must not hide the exit of node 3.
		three.stop()
		require.NotZero(t, one.closedAt(3))
	})
}

// A node has a stream to another store than the listed one. It must change to the listed one,
// although each of its dials takes long enough for another request to arrive.
func TestExchange_RequestsDuringEveryDial(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		const oneWay = 20 * time.Millisecond
		const moved = "moved:1"
		one := cl.start(1)
		cl.startAt(2, t.TempDir(), address(2))
		cl.network.Isolate(moved)
		two := cl.startAt(2, cl.dirs[2], moved)
		cl.network.HealAll()
		cl.network.Delay(address(1), moved, oneWay, oneWay)
		for range time.Second / oneWay {
			one.observeRequest(2, nil, two.Reports()[2])
			time.Sleep(oneWay)
		}
		require.False(t, one.Unreachable(2))
	})
}

func TestExchange_RemovedNodeAsksForCatalog(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, three := cl.start(1), cl.start(3)
		cl.changeCatalog(func(c *catalog.Catalog) {
			c.Version++
			c.Members = c.Members[:2]
			c.Groups[0].Replicas = c.Groups[0].Replicas[:2]
		})
		require.NoError(t, cl.catalog.Check())
		one.update(func(s *datadir.State) { s.SetCatalog(cl.catalog) })
		one.Publish(one.Reports()[1])
		settle()
		offered := three.offered.Load()
		require.NotNil(t, offered, "node 3 is waiting for its next periodic exchange")
		require.Equal(t, cl.catalog, offered)
	})
}
