package clock

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

var today = time.Date(2030, time.June, 1, 0, 0, 0, 0, time.UTC)

func TestTokenAt(t *testing.T) {
	require.Equal(t, TokenReading(1e6), TokenAt(time.Date(2026, time.January, 1, 0, 0, 1, 0, time.UTC)))
	require.Zero(t, TokenAt(time.Date(2025, time.December, 31, 23, 59, 59, 0, time.UTC)))
	require.Zero(t, TokenAt(time.Time{}))
	require.False(t, TokenAt(today.AddDate(9000, 0, 0)).plausible())
}

func TestMedianToken(t *testing.T) {
	now := TokenAt(today)
	behind := TokenAt(today.Add(-time.Hour))
	yearsBehind := TokenAt(today.AddDate(-3, 0, 0))
	yearsAhead := TokenAt(today.AddDate(50, 0, 0))
	outOfRange := TokenAt(today.AddDate(200, 0, 0))
	for name, c := range map[string]struct {
		readings []TokenReading
		want     TokenReading
	}{
		"one":                    {[]TokenReading{now}, now},
		"one unset":              {[]TokenReading{0}, 0},
		"one out of range":       {[]TokenReading{outOfRange}, 0},
		"two, one behind":        {[]TokenReading{now, behind}, behind},
		"two, one unset":         {[]TokenReading{0, now}, now},
		"two, one out of range":  {[]TokenReading{now, outOfRange}, now},
		"two, one years ahead":   {[]TokenReading{yearsAhead, now}, now},
		"three":                  {[]TokenReading{yearsAhead, yearsBehind, now}, now},
		"four, one years ahead":  {[]TokenReading{now, yearsAhead, now, now}, now},
		"four, one years behind": {[]TokenReading{now, yearsBehind, now, now}, now},
	} {
		require.Equal(t, c.want, MedianToken(c.readings), name)
	}
}

func TestPeerClocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wrong := today.AddDate(50, 0, 0)
		clocks := NewPeerClocks(func() time.Time { return wrong })
		clocks.Observe(2, TokenAt(today))
		clocks.Observe(3, TokenAt(today))

		time.Sleep(time.Hour)
		require.Equal(t, TokenAt(today.Add(time.Hour)), clocks.Now(func(statemachine.NodeID) bool { return true }))
		require.Equal(t, TokenAt(wrong), clocks.Now(func(statemachine.NodeID) bool { return false }))
	})
}

// Members call Now for every batch.
func TestPeerClocks_NowDoesNotAllocate(t *testing.T) {
	clocks := NewPeerClocks(func() time.Time { return today })
	clocks.Observe(2, TokenAt(today))
	clocks.Observe(3, TokenAt(today))
	all := func(statemachine.NodeID) bool { return true }
	require.Zero(t, testing.AllocsPerRun(100, func() { clocks.Now(all) }))
}
