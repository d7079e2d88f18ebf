package httpfence

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// Callers in other languages depend on these names.
func TestGolden_Protocol(t *testing.T) {
	var text strings.Builder
	fmt.Fprintln(&text, "headers:", TokenHeader, SharedHeader, IdempotencyKeyHeader, ReplayedHeader)
	for _, k := range kinds {
		fmt.Fprintln(&text, k.name, k.status, k.outcome)
	}
	problem, err := json.Marshal(Problem{
		Type: ProblemBase + "name", Title: "title", Status: 412, Detail: "detail", Outcome: OutcomeNotApplied,
		Resource: "resource", Given: 1, Highest: 2, Original: 200,
	})
	require.NoError(t, err)
	fmt.Fprintf(&text, "%s\n", problem)
	testutil.Golden(t, "protocol-v1.txt", text.String())
}
