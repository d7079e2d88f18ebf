package driver

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheckCounters(t *testing.T) {
	tallies := make([]Tally, Members)
	tallies[0].Counters[7] = 2
	tallies[2].Counters[999] = 3
	require.NoError(t, checkCounters(tallies, 5))
	require.EqualError(t, checkCounters(tallies, 6), "6 calls returned, but the counters add up to 5")
	require.EqualError(t, checkCounters(tallies, 4), "4 calls returned, but the counters add up to 5")

	tallies[1].Counters[7] = 1
	require.EqualError(t, checkCounters(tallies, 6), "2 members ran calls for account 7")
}
