package raftnode

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/lni/dragonboat/v4/config"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/raftlog"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/statemachine/pebblestore"
	"github.com/palisade-go/palisade/transport"
)

func validConfig() Config {
	return Config{
		Node: 1, Members: []statemachine.NodeID{1, 2, 3}, Groups: 8, Dir: "d", DeploymentID: 1,
		HostID:          hostID,
		Resolve:         func(statemachine.NodeID) (string, error) { return "", nil },
		Address:         "127.0.0.1:7400",
		Listen:          ":7400",
		Network:         transport.NewMemory(0),
		Store:           &pebblestore.Store{},
		Bootstrap:       func(statemachine.GroupID) statemachine.Bootstrap { return statemachine.Bootstrap{} },
		ElectionTimeout: time.Second, Clock: clock.System{},
		Sink: func(statemachine.GroupID) backend.Sink { return newRecorder() },
	}
}

func TestConfig_Validate(t *testing.T) {
	require.NoError(t, validConfig().validate())
	for _, test := range []struct {
		name   string
		mutate func(*Config)
		want   string
	}{
		{"not a member", func(c *Config) { c.Node = 4 }, "Node 4 is not one of Members"},
		{"too many members", func(c *Config) { c.Members = []statemachine.NodeID{1, 2, 3, 4, 5, 6, 7, 8} }, "Members has 8 nodes"},
		{"duplicate member", func(c *Config) { c.Members = []statemachine.NodeID{1, 1} }, "node ID: 1"},
		{"zero member", func(c *Config) { c.Members = []statemachine.NodeID{0, 1} }, "node ID: 0"},
		{"too many groups", func(c *Config) { c.Groups = 4097 }, "Groups is 4097"},
		{"negative timeout", func(c *Config) { c.ElectionTimeout = -1 }, "ElectionTimeout is -1ns"},
		{"malformed host ID", func(c *Config) { c.HostID = func(statemachine.NodeID) string { return "x" } }, "not a lowercase UUID"},
		{"uppercase host ID", func(c *Config) {
			c.HostID = func(id statemachine.NodeID) string { return strings.Replace(hostID(id), "5", "A", 1) }
		}, "not a lowercase UUID"},
		{"duplicate host ID", func(c *Config) { c.HostID = func(statemachine.NodeID) string { return hostID(1) } }, "is the same"},
	} {
		t.Run(test.name, func(t *testing.T) {
			cfg := validConfig()
			test.mutate(&cfg)
			err := cfg.validate()
			require.ErrorIs(t, err, ErrInvalid)
			require.ErrorContains(t, err, test.want)
			_, err = Open(cfg)
			require.ErrorIs(t, err, ErrInvalid)
		})
	}
	t.Run("reports every missing field", func(t *testing.T) {
		err := Config{}.validate()
		for _, name := range []string{
			"Members has", "Groups", "Dir", "DeploymentID", "ElectionTimeout", "HostID",
			"Address", "Listen", "Resolve", "Network", "Store", "Bootstrap", "Clock", "Sink",
		} {
			require.ErrorContains(t, err, name)
		}
	})
}

func TestValidAddress(t *testing.T) {
	for address, valid := range map[string]bool{
		"node-1:7400": true, "[::1]:7400": true, "unix:/run/x": true, "x": true,
		"": false, "a b": false, "a\n": false, "\x7f": false, strings.Repeat("x", 513): false,
	} {
		require.Equal(t, valid, validAddress(address), "%q", address)
	}
}

// These values are stored in data directories. A node with other values rejects
// its directory or panics under load.
func TestConfig_FrozenSettings(t *testing.T) {
	require.EqualValues(t, 2, execShards)
	require.EqualValues(t, 1, logStores)
	require.Zero(t, execShards%logStores, "one must divide the other")
	require.EqualValues(t, "palisade-raftlog", raftlog.Name)
	require.EqualValues(t, 0x50520001, raftlog.BinaryFormat)
	require.EqualValues(t, 4096, maxSessions)
	require.EqualValues(t, 48, entryBatch)
	require.Equal(t, fmt.Sprintf("dragonboat/4 exec=%d logstore=%s logstores=%d", execShards, raftlog.Name, logStores), EngineConstants)
}

func TestConfig_ReplicaSettings(t *testing.T) {
	cfg := Config{Node: 2, ElectionTimeout: time.Second}
	settings := cfg.replicaConfig(3)
	require.NoError(t, settings.Validate())
	require.Equal(t, config.Config{
		ShardID:                3,
		ReplicaID:              2,
		CheckQuorum:            true,
		PreVote:                true,
		OrderedConfigChange:    true,
		Quiesce:                true,
		ElectionRTT:            10,
		HeartbeatRTT:           1,
		SnapshotEntries:        cfg.snapshotEntries(3),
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
		require.Equal(t, tick, Config{ElectionTimeout: election}.tick(), "%v", election)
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
		require.Equal(t, grace, Config{ElectionTimeout: election}.outcomeGrace(), "%v", election)
	}
}
