package recoveryrpc

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/wiretest"
)

func TestMessages_Golden(t *testing.T) {
	wiretest.CheckGolden(t, "", wiretest.Filled[Request](), wiretest.Filled[Response]())
}

// FuzzMessages passes whatever the decoders accept to the functions that act on it, which must not panic.
func FuzzMessages(f *testing.F) {
	members := []catalog.Member{{ID: 1, Address: "a:1", Store: "a"}}
	plan := &catalog.Recovery{Settings: catalog.Settings{Size: 1, Generation: 1, MaxTTL: time.Minute}, Groups: 1, Members: members, HoldersStopped: true}
	old := &catalog.Catalog{
		ID: 1, Version: 1, Settings: catalog.Settings{Size: 1, MaxTTL: time.Second}, Members: members,
		Groups: []catalog.Group{{Initial: []catalog.ReplicaID{1}, Replicas: []catalog.Replica{{ID: 1, Store: "a", Voter: true}}}},
	}
	request := Encode(Request{Op: OpCommit, Plan: plan})
	f.Add(request, Encode(Response{State: &catalog.NodeState{Node: 1, Store: "a", Address: "a:1", Catalog: old, Prepared: plan}}))
	f.Add(request, Encode(Response{State: &catalog.NodeState{Node: 1, Store: "b", Address: "a:1", Retired: old.Retire("a", 0), Committed: plan}}))
	f.Fuzz(func(t *testing.T, requestFrame, responseFrame []byte) {
		request, requestErr := DecodeRequest(requestFrame)
		response, responseErr := DecodeResponse(responseFrame)
		if requestErr != nil || responseErr != nil || request.Op == OpInspect || response.State == nil {
			return
		}
		survey := catalog.Survey{*response.State}
		response.State.Addresses()
		survey.Waiting(catalog.RecoveryRequest{})
		_, _ = survey.Progress(request.Plan.ID())
		_ = request.Plan.CheckCommit(survey)
		if plan, err := survey.Plan(catalog.RecoveryRequest{Lost: request.Plan.Lost, Groups: 2}); err == nil {
			require.NoError(t, plan.Validate())
		}
	})
}
