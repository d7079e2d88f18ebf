package statemachine

import (
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTenantQuota(t *testing.T) {
	for name, tc := range map[string]struct {
		limit         uint64
		others        OtherTenants
		client, admin uint64
	}{
		"alone":          {128, OtherTenants{}, 64, 64},
		"beside_others":  {128, OtherTenants{Ordinary: 48, Admins: 16}, 32, 32},
		"last_unit":      {128, OtherTenants{Ordinary: 127}, 1, 4},
		"full":           {128, OtherTenants{Ordinary: 128}, 0, 4},
		"reserve_in_use": {128, OtherTenants{Ordinary: 128, Admins: 4}, 0, 2},
		"full_of_admins": {128, OtherTenants{Admins: 128}, 0, 0},
		"small_reserve":  {2, OtherTenants{Ordinary: 2}, 0, 1},
		"above_limit":    {128, OtherTenants{Ordinary: 1000}, 0, 4},
		"largest_limit":  {math.MaxUint64, OtherTenants{}, 1 << 63, 1 << 63},
	} {
		t.Run(name, func(t *testing.T) {
			require.Equal(t, tc.client, TenantQuota(tc.limit, tc.others, false))
			require.Equal(t, tc.admin, TenantQuota(tc.limit, tc.others, true))
		})
	}
}
