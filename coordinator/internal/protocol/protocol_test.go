package protocol

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

func TestQuery_FindsOnlyCallersRequests(t *testing.T) {
	m := statemachine.New(statemachine.Bootstrap{Group: 1})
	m.Apply(1, statemachine.Batch{Commands: []statemachine.Command{MemberSession(statemachine.Owner{1}, 1)}})
	batch := statemachine.Batch{Session: 1, Owner: statemachine.Owner{1}, Number: 1}
	ids := []string{"holder", "first", "second"}
	for i, id := range ids {
		batch.Commands = append(batch.Commands, statemachine.Acquire{
			Seq: statemachine.Seq(i + 1), RequestID: id, Wait: true, TTL: time.Hour,
			Claims: []statemachine.Claim{{Key: "key", Mode: statemachine.Exclusive}},
		})
	}
	m.Apply(2, batch)

	notFound := Result{Index: 2}
	for position, id := range ids {
		require.Equal(t, Result{Index: 2, Found: true, Position: position}, Query{Request: &RequestQuery{Key: "key", RequestID: id, Session: 1}}.Eval(m))
		require.Equal(t, notFound, Query{Request: &RequestQuery{Key: "key", RequestID: id, Session: 2}}.Eval(m))
		require.Equal(t, notFound, Query{Request: &RequestQuery{Key: "other", RequestID: id, Session: 1}}.Eval(m))
	}
	require.Equal(t, notFound, Query{Request: &RequestQuery{Key: "key", RequestID: "unknown", Session: 1}}.Eval(m))
}
