package token_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestToken_CheckPlausible(t *testing.T) {
	const maxEpoch = 2
	date := func(year int) time.Time { return time.Date(year, time.January, 1, 0, 0, 0, 0, time.UTC) }
	counterAt := func(year int) uint64 { return uint64(date(year).Sub(date(2026)).Microseconds()) }
	for _, tt := range []struct {
		name           string
		epoch, counter uint64
		year           int
		want           bool
	}{
		{"first token of a test", 0, 1, 2000, true},
		{"current", maxEpoch, counterAt(2060), 2060, true},
		{"cluster's clock is ahead", 0, counterAt(2039), 2030, true},
		{"guard's clock is unset", 0, counterAt(2030), 1970, true},
		{"counter too high", 0, counterAt(2041), 2030, false},
		{"Unix time", 0, uint64(date(2030).UnixMicro()), 2030, false},
		{"epoch too high", maxEpoch + 1, 1, 2030, false},
	} {
		tok, err := token.New(tt.epoch, tt.counter)
		require.NoError(t, err)
		if err := tok.CheckPlausible(maxEpoch, date(tt.year)); tt.want {
			require.NoError(t, err, tt.name)
		} else {
			require.ErrorIs(t, err, token.ErrInvalid, tt.name)
		}
	}
	require.ErrorIs(t, token.Token(0).CheckPlausible(maxEpoch, date(2030)), token.ErrInvalid)
}
