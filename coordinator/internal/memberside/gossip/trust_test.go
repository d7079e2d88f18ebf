package gossip

import (
	"testing"
	"time"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// recovered returns the catalog of a cluster that was recovered from cl's.
func (cl *cluster) recovered() *catalog.Catalog {
	c := *cl.catalog
	c.ID++
	c.Generation++
	return &c
}

// offer sends c to node 1 from a process that is not admitted, and returns the response.
func (cl *cluster) offer(from catalog.NodeID, c *catalog.Catalog) message {
	stream, _, err := cl.endpoint(from, "forger:1").Dial(cl.t.Context(), address(1), protocol.ServiceReports, nil)
	require.NoError(cl.t, err)
	defer stream.Close()
	report := catalog.Report{Address: "forger:1", Store: otherStore}
	frame, err := cbor.Marshal(message{Start: datadir.Start{Incarnation: 1}, Report: report, Catalog: c})
	require.NoError(cl.t, err)
	require.NoError(cl.t, stream.Send(frame))
	frame, err = stream.Receive(maxMessageBytes, nil)
	require.NoError(cl.t, err)
	response, err := decodeMessage(frame)
	require.NoError(cl.t, err)
	return response
}

func TestTrust_QuorumIgnoresOtherProcesses(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		later := *cl.catalog
		later.Version++
		offerAll := func() {
			for _, from := range []catalog.NodeID{2, 9} {
				cl.offer(from, cl.recovered())
				cl.offer(from, &later)
			}
		}
		one := cl.start(1)
		offerAll()
		require.Nil(t, one.offered.Load(), "just started")

		two := cl.start(2)
		time.Sleep(time.Minute)
		offerAll()
		require.Nil(t, one.offered.Load(), "with a quorum")

		two.stop()
		offerAll()
		require.Nil(t, one.offered.Load(), "while a peer restarts")

		time.Sleep(quorumLossRetries * one.cfg.RetryInterval)
		require.Equal(t, cl.catalog, cl.offer(9, cl.recovered()).Catalog, "it must learn that it is not a member")
		require.Nil(t, one.offered.Load(), "from another cluster")
		cl.offer(9, &later)
		require.Equal(t, &later, one.offered.Load(), "without a quorum")
	})
}

// Each attempt to reach a peer takes longer than the node must be without a quorum.
func TestTrust_WaitsForFirstDials(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.network.Isolate(address(2))
		one := cl.start(1)
		one.mu.Lock()
		one.hadQuorum = time.Now().Add(-quorumLossRetries * one.cfg.RetryInterval)
		one.mu.Unlock()
		later := *cl.catalog
		later.Version++
		cl.offer(9, &later)
		require.Nil(t, one.offered.Load())
	})
}

// A process of another cluster dials in, and node 1 then dials the address that it has advertised.
func TestTrust_OtherClusterCountsOnlyAtExpectedAddress(t *testing.T) {
	for at, yields := range map[string]bool{address(2): true, "elsewhere:1": false} {
		withCluster(t, func(t *testing.T, cl *cluster) {
			cl.seeds = []string{address(1)}
			recovered := *cl
			recovered.catalog = cl.recovered()
			one := cl.start(1)
			two := recovered.startAt(2, t.TempDir(), at)
			time.Sleep(time.Minute)
			require.Nil(t, one.offered.Load(), "the other cluster has no quorum")

			report := two.Reports()[2]
			report.Replicas = map[statemachine.GroupID]catalog.ReplicaReport{1: {ID: 2, Term: 1}}
			two.Publish(report)
			time.Sleep(time.Minute)
			require.Equal(t, yields, one.offered.Load() != nil, at)
		})
	}
}

func TestTrust_ReplicasOfUnadmittedProcess(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		one, empty := cl.start(1), cl.startAt(2, t.TempDir(), address(2))
		report := empty.Reports()[2]
		report.Draining = true
		report.Replicas = map[statemachine.GroupID]catalog.ReplicaReport{1: {ID: 2, Term: 99}}
		empty.Publish(report)
		settle()
		require.True(t, one.Reports()[2].Draining)
		require.Empty(t, one.Reports()[2].Replicas)
	})
}
