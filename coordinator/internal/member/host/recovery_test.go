package host

import (
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/recoveryrpc"
	"github.com/palisade-go/palisade/coordinator/internal/testing/forge"
	"github.com/palisade-go/palisade/transport"
)

var admin = transport.Identity{Cluster: "test", Client: "admin", Admin: true}

func (cl *cluster) recoveryClient(self transport.Identity) recoveryrpc.Client {
	client := recoveryrpc.Client{Endpoint: cl.endpoint(self, "operator")}
	for id := range cl.nodes {
		client.Addresses = append(client.Addresses, address(id))
	}
	return client
}

// plan returns the plan that the command would make.
func (cl *cluster) plan(request catalog.RecoveryRequest) *catalog.Recovery {
	client := cl.recoveryClient(admin)
	defer client.Endpoint.Close()
	plan, err := client.Survey(cl.t.Context()).Survey.Plan(request)
	require.NoError(cl.t, err)
	return plan
}

func (cl *cluster) sendAs(self transport.Identity, op recoveryrpc.Op, plan *catalog.Recovery, to nodeID) error {
	client := cl.recoveryClient(self)
	defer client.Endpoint.Close()
	_, err := client.Call(cl.t.Context(), address(to), recoveryrpc.Request{Op: op, Plan: plan})
	return err
}

func (cl *cluster) sendPlan(op recoveryrpc.Op, plan *catalog.Recovery, to ...nodeID) {
	cl.t.Helper()
	for _, id := range to {
		require.NoError(cl.t, cl.sendAs(admin, op, plan, id))
	}
}

// recover carries out a plan, and waits until the replicas of the new cluster have started.
func (cl *cluster) recover(plan *catalog.Recovery) {
	cl.t.Helper()
	var members []nodeID
	for _, m := range plan.Members {
		members = append(members, m.ID)
	}
	cl.sendPlan(recoveryrpc.OpPrepare, plan, members...)
	cl.sendPlan(recoveryrpc.OpCommit, plan, members...)
	for _, id := range members {
		cl.waitFor(func() bool {
			local, _ := cl.nodes[id].Local()
			return local.Cluster.Generation == plan.Generation
		})
	}
}

// requireGeneration asserts that the nodes have a quorum in a cluster with the given generation.
func (cl *cluster) requireGeneration(generation uint64, ids ...nodeID) {
	cl.t.Helper()
	cl.waitReady(ids...)
	for _, id := range ids {
		require.Equal(cl.t, generation, cl.nodes[id].Membership().Generation)
	}
}

func withRunningCluster(t *testing.T, test func(*testing.T, *cluster)) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3)
		cl.waitReady(1, 2, 3)
		test(t, cl)
	})
}

func TestRecovery_NodeRefusesForgedPlan(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		valid := cl.plan(catalog.RecoveryRequest{Force: true})
		alone := *valid
		alone.Members = valid.Members[:1]
		alone.Lost = []nodeID{2, 3}
		for _, op := range []recoveryrpc.Op{recoveryrpc.OpPrepare, recoveryrpc.OpCommit} {
			require.ErrorIs(t, cl.sendAs(admin, op, &alone, 1), catalog.ErrUnsafeChange)
			require.ErrorIs(t, cl.sendAs(transport.Identity{Cluster: "test", Client: "app"}, op, valid, 1), transport.ErrRejected)
		}
		cl.requireGeneration(0, 1, 2, 3)
	})
}

func TestRecovery_NoneRetiresBeforeAllHavePrepared(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		plan := cl.plan(catalog.RecoveryRequest{Groups: 2})
		cl.sendPlan(recoveryrpc.OpPrepare, plan, 1, 2)
		require.ErrorContains(t, cl.sendAs(admin, recoveryrpc.OpCommit, plan, 1), "node-3 has not prepared")

		// A plan that all have prepared is harmless too, and expires.
		cl.sendPlan(recoveryrpc.OpPrepare, plan, 3)
		time.Sleep(preparedLifetime)
		require.ErrorContains(t, cl.sendAs(admin, recoveryrpc.OpCommit, plan, 1), "has not prepared")
		cl.requireGeneration(0, 1, 2, 3)
	})
}

func TestRecovery_HealedClusterRefusesCommit(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		cl.stop(2, 3)
		plan := cl.plan(catalog.RecoveryRequest{Lost: []nodeID{2, 3}})
		cl.sendPlan(recoveryrpc.OpPrepare, plan, 1)
		cl.start(2)
		require.ErrorIs(t, cl.sendAs(admin, recoveryrpc.OpCommit, plan, 1), catalog.ErrUnsafeChange)
		cl.requireGeneration(0, 1, 2)
	})
}

// The command and all nodes crash after the first commit. The others still have a quorum.
func TestRecovery_Interrupted(t *testing.T) {
	for name, tc := range map[string]struct {
		request    catalog.RecoveryRequest
		generation uint64
	}{
		"resumed":  {catalog.RecoveryRequest{}, 1},
		"replaced": {catalog.RecoveryRequest{Groups: 3}, 2},
	} {
		t.Run(name, func(t *testing.T) {
			withRunningCluster(t, func(t *testing.T, cl *cluster) {
				first := cl.plan(catalog.RecoveryRequest{Groups: 2})
				cl.sendPlan(recoveryrpc.OpPrepare, first, 1, 2, 3)
				cl.sendPlan(recoveryrpc.OpCommit, first, 1)
				cl.stop(1, 2, 3)
				cl.start(1, 2, 3)
				cl.requireGeneration(0, 2, 3)
				require.ErrorContains(t, cl.nodes[1].Health().MemberErr, "repeat `palisadectl recover`")

				cl.recover(cl.plan(tc.request))
				cl.requireGeneration(tc.generation, 1, 2, 3)
			})
		})
	}
}

func TestRecovery_FailedStorageNeedsRestart(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		plan := cl.plan(catalog.RecoveryRequest{Force: true})
		cl.nodes[2].stopReplicas(syscall.EIO)
		require.ErrorContains(t, cl.sendAs(admin, recoveryrpc.OpPrepare, plan, 1), "restart its process")
	})
}

// The members that were named as lost had only been down, and have a quorum when they return.
func TestRecovery_LostQuorumReturns(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		cl.stop(2, 3)
		cl.recover(cl.plan(catalog.RecoveryRequest{Lost: []nodeID{2, 3}}))
		cl.start(2, 3)
		cl.waitFor(func() bool {
			return cl.nodes[2].Membership().Generation == 1 && cl.nodes[3].Membership().Generation == 1
		})
		cl.requireGeneration(1, 1, 2, 3)
	})
}

func TestRecovery_IgnoresNodesOutsidePlan(t *testing.T) {
	withCluster(t, func(t *testing.T, cl *cluster) {
		cl.start(1, 2, 3, 4)
		cl.waitReady(1, 2, 3)
		cl.stop(4)
		forged := forge.Superseding(cl.nodes[1].in().id.State().Catalog)
		plan := cl.plan(catalog.RecoveryRequest{Force: true})
		cl.sendPlan(recoveryrpc.OpPrepare, plan, 1, 2, 3)
		cl.sendPlan(recoveryrpc.OpCommit, plan, 1)
		time.Sleep(election)

		for _, id := range []uint64{4, 9} {
			endpoint := cl.endpoint(transport.Identity{Cluster: "test", Node: id}, "forger:1")
			require.NoError(t, forge.SendCatalog(t.Context(), endpoint, address(1), forged))
			endpoint.Close()
			time.Sleep(election)
			require.Nil(t, cl.nodes[1].in().id.State().Catalog, "from node %d", id)
		}
		cl.recover(plan)
	})
}

func TestRecovery_ToOneMember(t *testing.T) {
	withRunningCluster(t, func(t *testing.T, cl *cluster) {
		cl.recover(cl.plan(catalog.RecoveryRequest{Size: 1}))
		cl.waitFor(func() bool { return len(cl.nodes[3].Membership().Spares) == 2 })
		cl.stop(1, 2)
		cl.requireGeneration(1, 3)
	})
}
