package tokenclock

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

var today = time.Date(2030, time.June, 1, 0, 0, 0, 0, time.UTC)

func TestAt(t *testing.T) {
	require.Equal(t, Reading(1e6), At(time.Date(2026, time.January, 1, 0, 0, 1, 0, time.UTC)))
	require.Zero(t, At(Origin.Add(-time.Second)))
	require.Zero(t, At(time.Time{}))
	require.False(t, At(today.AddDate(9000, 0, 0)).plausible())
}

func TestMedian(t *testing.T) {
	now := At(today)
	behind := At(today.Add(-time.Hour))
	yearsBehind := At(today.AddDate(-3, 0, 0))
	yearsAhead := At(today.AddDate(50, 0, 0))
	outOfRange := At(today.AddDate(200, 0, 0))
	for name, c := range map[string]struct {
		readings []Reading
		want     Reading
	}{
		"one":                    {[]Reading{now}, now},
		"one unset":              {[]Reading{0}, 0},
		"one out of range":       {[]Reading{outOfRange}, 0},
		"two, one behind":        {[]Reading{now, behind}, behind},
		"two, one unset":         {[]Reading{0, now}, now},
		"two, one out of range":  {[]Reading{now, outOfRange}, now},
		"two, one years ahead":   {[]Reading{yearsAhead, now}, now},
		"three":                  {[]Reading{yearsAhead, yearsBehind, now}, now},
		"four, one years ahead":  {[]Reading{now, yearsAhead, now, now}, now},
		"four, one years behind": {[]Reading{now, yearsBehind, now, now}, now},
	} {
		require.Equal(t, c.want, Median(c.readings), name)
	}
}

func TestClocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wrong := today.AddDate(50, 0, 0)
		clocks := New(func() time.Time { return wrong })
		clocks.Observe(2, [16]byte{1}, At(today))
		clocks.Observe(3, [16]byte{1}, At(today))
		clocks.Observe(3, [16]byte{1}, At(today))
		require.EqualValues(t, 2, clocks.Starts())
		clocks.Observe(3, [16]byte{2}, At(today))
		require.EqualValues(t, 3, clocks.Starts())

		time.Sleep(time.Hour)
		require.Equal(t, At(today.Add(time.Hour)), clocks.Now(func(statemachine.NodeID) bool { return true }))
		require.Equal(t, At(wrong), clocks.Now(func(statemachine.NodeID) bool { return false }))
	})
}
