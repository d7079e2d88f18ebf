package backend

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

func TestQuery_FindsOnlyCallersRequests(t *testing.T) {
	m := statemachine.New(statemachine.Bootstrap{Group: 1, Members: []statemachine.NodeID{1}})
	m.Apply(1, statemachine.Batch{Commands: []statemachine.Command{statemachine.Upgrade{Version: statemachine.CurrentVersion}}})
	batch := statemachine.Batch{Node: 1, Directory: statemachine.DirectoryID{1}, Incarnation: 1, Number: 1, MaxVersion: statemachine.CurrentVersion}
	ids := []string{"holder", "first", "second"}
	for i, id := range ids {
		batch.Commands = append(batch.Commands, statemachine.Acquire{
			Seq: statemachine.Seq(i + 1), RequestID: id, Wait: true, TTL: time.Hour,
			Claims: []statemachine.Claim{{Key: "key", Mode: statemachine.Exclusive}},
		})
	}
	m.Apply(2, batch)

	caller := Identity{Node: 1, Incarnation: 1}
	for position, id := range ids {
		q := Query{Key: "key", RequestID: id}
		require.Equal(t, Result{Found: true, Position: position}, q.Eval(m, caller))
		require.Zero(t, q.Eval(m, Identity{Node: 1, Incarnation: 2}))
		require.Zero(t, q.Eval(m, Identity{Node: 2, Incarnation: 1}))
		require.Zero(t, Query{Key: "other", RequestID: id}.Eval(m, caller))
	}
	require.Zero(t, Query{Key: "key", RequestID: "unknown"}.Eval(m, caller))
}
