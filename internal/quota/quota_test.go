package quota

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOf(t *testing.T) {
	for name, tc := range map[string]struct {
		limit         uint64
		others        Others
		client, admin uint64
	}{
		"alone":          {128, Others{}, 64, 64},
		"beside_others":  {128, Others{Ordinary: 48, Admins: 16}, 32, 32},
		"last_unit":      {128, Others{Ordinary: 127}, 1, 4},
		"full":           {128, Others{Ordinary: 128}, 0, 4},
		"reserve_in_use": {128, Others{Ordinary: 128, Admins: 4}, 0, 2},
		"full_of_admins": {128, Others{Admins: 128}, 0, 0},
		"small_reserve":  {2, Others{Ordinary: 2}, 0, 1},
		"above_limit":    {128, Others{Ordinary: 1000}, 0, 4},
		"largest_limit":  {math.MaxUint64, Others{}, 1 << 63, 1 << 63},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tc.client, Of(tc.limit, tc.others, false))
			require.Equal(t, tc.admin, Of(tc.limit, tc.others, true))
		})
	}
}
