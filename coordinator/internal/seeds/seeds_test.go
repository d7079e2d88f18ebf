package seeds

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMessages_Golden(t *testing.T) {
	protocoltest.CheckGolden(t, "", testutil.Filled[Question](), testutil.Filled[catalog.Answer]())
}

// FuzzMessages passes whatever the decoders accept to the functions that act on it, which must not
// panic.
func FuzzMessages(f *testing.F) {
	members := []catalog.Member{{ID: 1, Address: "a:1", Store: "a"}}
	old := &catalog.Catalog{
		ID: 1, Version: 1, Settings: catalog.Settings{Size: 1, MaxTTL: time.Second}, Members: members,
		Groups: []catalog.Group{{Initial: []catalog.ReplicaID{1}, Replicas: []catalog.Replica{{ID: 1, Store: "a", Voter: true}}}},
	}
	config := catalog.Bootstrap{Settings: old.Settings, Groups: 1}
	order := &catalog.Order{Clusters: []catalog.ClusterID{1}, Stopped: []string{"b:1"}}
	question := Encode(Question{Order: order})
	f.Add(question, Encode(catalog.Answer{Node: 1, Config: config, Report: catalog.Report{Store: "a"}, Catalog: old}))
	f.Add(question, Encode(catalog.Answer{Node: 1, Config: config, Report: catalog.Report{Store: "b"}, Retired: &catalog.Retirement{Catalog: old, Order: order}}))
	f.Fuzz(func(t *testing.T, questionData, answerFrame []byte) {
		q, questionErr := DecodeQuestion(questionData)
		a, answerErr := decodeAnswer(answerFrame)
		if questionErr != nil || answerErr != nil || q.Order == nil {
			return
		}
		round := catalog.Round{Answers: []catalog.Answer{a}}
		var decider catalog.Decider
		decider.Decide(round, a)
		decider.Outage(round)
		q.Order.Decide(a)
		_, _ = q.Order.Progress(round)
		_, _ = round.PlanRecovery(q.Order.Stopped, true)
		if _, err := round.Propose(a.Node); err == nil {
			require.Nil(t, a.Catalog)
		}
	})
}
