package coordinator

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
)

func TestConfig_Defaults(t *testing.T) {
	c := ClientConfig{}.withDefaults()
	require.Equal(t, 15*time.Second, c.TTL)
	require.Equal(t, Limits{MaxKeys: 64, MaxWaiters: 10_000, MaxRequests: 1_000_000}, c.Limits)
}

func TestConfig_AcceptsBoundaryValues(t *testing.T) {
	for _, c := range []ClientConfig{
		{TTL: 400 * time.Millisecond},
		{TTL: 24 * time.Hour},
		{Limits: Limits{MaxKeys: 128, MaxWaiters: 1, MaxRequests: 1}},
	} {
		c.Cluster = "billing"
		var check setting.Checker
		c.withDefaults().validateCommon(&check, 100*time.Millisecond, 24*time.Hour)
		require.Empty(t, check.Problems)
	}
}

func TestConfig_ResponseTimeout(t *testing.T) {
	for election, limit := range map[time.Duration]time.Duration{
		100 * time.Millisecond: time.Second,
		300 * time.Millisecond: time.Second,
		500 * time.Millisecond: 1500 * time.Millisecond,
		time.Minute:            3 * time.Minute,
	} {
		require.Equal(t, limit, protocol.ResponseTimeout(election), "E = %v", election)
	}
}
