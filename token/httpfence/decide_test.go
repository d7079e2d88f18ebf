package httpfence

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestDecide_AllCombinations(t *testing.T) {
	same, other := Fingerprint{1}, Fingerprint{2}
	records := map[string]*Record{
		"absent":          nil,
		"pending":         {Token: 5, Fingerprint: same},
		"completed":       {Token: 5, Fingerprint: same, Response: &Response{Status: 200}},
		"other pending":   {Token: 5, Fingerprint: other},
		"other completed": {Token: 5, Fingerprint: other, Response: &Response{Status: 200}},
	}
	seen := map[action]int{}
	for name, record := range records {
		for given := token.Token(4); given <= 6; given++ {
			for _, strict := range []bool{false, true} {
				for _, idempotent := range []bool{false, true} {
					a := attempt{write: token.Write{Resource: "r", Token: given, IdempotencyKey: "o"}, fingerprint: same, idempotent: idempotent}
					a.check = token.Write.CheckFence
					if strict {
						a.check = token.Write.CheckFenceStrict
					}
					isStale := given < 5 || strict && given == 5
					want := actionRun
					switch {
					case name == "other pending" || name == "other completed":
						want = actionReused
					case name == "completed":
						want = actionReplay
					case name == "pending" && (!idempotent || isStale):
						want = actionUnknown
					case name == "absent" && isStale:
						want = actionStale
					}
					state := ResourceState{Highest: 5, Record: record}
					got, err := a.decide(state)
					desc := fmt.Sprintf("%s, token %s, strict %v, idempotent %v", name, given, strict, idempotent)
					require.Equal(t, want, got, desc)
					require.Equal(t, want == actionStale, err != nil, desc)
					raised := token.Token(0)
					if given == 6 && want != actionReused {
						raised = 6
					}
					require.Equal(t, raised, a.newFence(got, state), desc)
					seen[got]++
				}
			}
		}
	}
	require.Len(t, seen, 5)
}
