package raftnode

import (
	"strings"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

func validConfig() Config {
	return Config{Node: 1, Catalog: newCatalog(3, 1), Address: "127.0.0.1:7400", Network: &testNetwork{}, ElectionTimeout: time.Second}
}

func TestValidAddress(t *testing.T) {
	for address, valid := range map[string]bool{
		"node-1:7400": true, "[::1]:7400": true, "unix:/run/x": true, "x": true,
		"": false, "a b": false, "a\n": false, "\x7f": false, strings.Repeat("x", 513): false,
	} {
		require.Equal(t, valid, validAddress(address), "%q", address)
	}
}

func TestConfig_ReplicaSettings(t *testing.T) {
	cfg := Config{Node: 2, ElectionTimeout: time.Second}
	settings := cfg.replicaConfig(3, 2)
	require.NoError(t, settings.Validate())
	require.Equal(t, config.Config{
		ShardID:                3,
		ReplicaID:              2,
		CheckQuorum:            true,
		PreVote:                true,
		OrderedConfigChange:    true,
		ElectionRTT:            10,
		HeartbeatRTT:           1,
		CompactionOverhead:     cfg.snapshotEntries(3) / 4,
		MaxInMemLogSize:        256 << 20,
		DisableAutoCompactions: true,
	}, settings)
}

func TestConfig_Tick(t *testing.T) {
	for election, tick := range map[time.Duration]time.Duration{
		time.Second:            100 * time.Millisecond,
		335 * time.Millisecond: 33 * time.Millisecond,
		50 * time.Millisecond:  5 * time.Millisecond,
		time.Millisecond:       time.Millisecond,
		3 * time.Second:        300 * time.Millisecond,
	} {
		require.Equal(t, tick, Config{ElectionTimeout: election}.timing().tick(), "%v", election)
	}
}

func TestConfig_SnapshotsAreStaggered(t *testing.T) {
	seen := make(map[uint64]bool)
	for group := statemachine.GroupID(1); group <= 8; group++ {
		entries := Config{Node: 1}.snapshotEntries(group)
		require.GreaterOrEqual(t, entries, uint64(15_000))
		require.LessOrEqual(t, entries, uint64(25_000))
		require.Equal(t, entries, Config{Node: 1}.snapshotEntries(group), "must be deterministic")
		seen[entries] = true
	}
	require.Len(t, seen, 8)
	require.EqualValues(t, 1, Config{Node: 1, SnapshotEntries: 1}.snapshotEntries(1))
}

// The grace period must cover a timeout that Dragonboat reports three ticks late.
func TestConfig_OutcomeGrace(t *testing.T) {
	for election, grace := range map[time.Duration]time.Duration{
		100 * time.Millisecond: time.Second,
		time.Second:            time.Second,
		10 * time.Second:       4 * time.Second,
		time.Minute:            24 * time.Second,
	} {
		require.Equal(t, grace, Config{ElectionTimeout: election}.timing().outcomeGrace(), "%v", election)
	}
}
