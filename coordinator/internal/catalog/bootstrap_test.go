package catalog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// emptyNodes returns the reports of nodes 1 to 3 as they wait to bootstrap with b.
func emptyNodes(b *Bootstrap) Reports {
	b.Members, b.Groups = []NodeID{1, 2, 3}, 2
	return Reports{1: {Directory: "x", Bootstrap: b}, 2: {Directory: "y", Bootstrap: b}, 3: {Directory: "z", Bootstrap: b}}
}

func TestBootstrap(t *testing.T) {
	b := Bootstrap{Settings: Settings{MaxTTL: time.Minute}}
	reports := emptyNodes(&b)
	c, err := b.Propose(reports)
	require.NoError(t, err)
	require.False(t, c.Bootstrapped())
	require.Zero(t, c.Wait)

	reports[3] = Report{Directory: "wiped", Bootstrap: &b}
	again, err := b.Propose(reports)
	require.NoError(t, err)
	require.NotEqual(t, c.ID, again.ID)

	other := b
	other.Groups, other.Epoch = 3, 1
	require.Equal(t, "Groups is 2 here and 3 there, Epoch is 0 here and 1 there", b.Diff(other))
	for _, config := range []*Bootstrap{nil, &other} {
		reports[3] = Report{Directory: "z", Bootstrap: config}
		_, err = b.Propose(reports)
		require.ErrorContains(t, err, "waiting for node 3")
	}

	reports[1], reports[2] = Report{Directory: "x", Cluster: c.ID}, Report{Directory: "y", Cluster: c.ID}
	_, err = c.Confirm(reports)
	require.ErrorContains(t, err, "waiting for node 3")
	reports[3] = Report{Directory: "wiped"}
	confirmed, err := c.Confirm(reports)
	require.NoError(t, err)
	require.Equal(t, c.next(), confirmed, "the lost directory is replaced later")
	reports[3] = Report{Directory: "z", Cluster: c.ID}
	c, err = c.Confirm(reports)
	require.NoError(t, err)
	require.True(t, c.Bootstrapped())
}

func TestBootstrap_Recovery(t *testing.T) {
	const s = time.Second
	// Nodes 1 and 2 survive from a cluster with a MaxTTL of 60s. Node 2 has the newer catalog.
	var (
		b       Bootstrap
		retired map[NodeID]*Retired
	)
	addMember := func(m Member) { retired[2].Catalog.Members = append(retired[2].Catalog.Members, m) }
	for name, tc := range map[string]struct {
		change func()
		wait   time.Duration
		err    string
	}{
		"default wait":         {func() {}, 126 * s, ""},
		"longer wait":          {func() { b.Recover.Wait = 130 * s }, 130 * s, ""},
		"shorter wait":         {func() { b.Recover.Wait = 125 * s }, 0, "can last 2m6s"},
		"holders stopped":      {func() { b.Recover.Wait, b.Recover.HoldersStopped = s, true }, s, ""},
		"unfinished wait":      {func() { retired[2].Catalog.Wait = 190 * s }, 190 * s, ""},
		"same epoch":           {func() { b.Epoch = 0 }, 0, "set Config.Epoch"},
		"failed attempt":       {func() { retired[1].Catalog.Epoch = 1 }, 0, "has epoch 1"},
		"empty directory":      {func() { b.Recover.Lost = nil }, 0, "node 3 does not have its data directory"},
		"replaced directory":   {func() { retired[1].Directory = "old" }, 0, "node 1 does not have its data directory"},
		"unlisted member":      {func() { addMember(Member{ID: 4, Directory: "4a"}) }, 0, "node 4 is a member"},
		"member never started": {func() { addMember(Member{ID: 4}) }, 126 * s, ""},
		"no survivor":          {func() { retired, b.Recover.Lost = nil, b.Members }, 42 * s, ""},
		"survivors missing":    {func() { retired = nil }, 0, "node 1 does not have its data directory"},
	} {
		t.Run(name, func(t *testing.T) {
			old := newCluster(t, 1, 3, 1, 0).Catalog
			b = Bootstrap{Settings: Settings{Epoch: 1, MaxTTL: 20 * s}, Recover: Recovery{From: old.ID, Lost: []NodeID{3}}}
			retired = map[NodeID]*Retired{1: {"1a", *old}, 2: {"2a", *old.next()}}
			reports := emptyNodes(&b)
			tc.change()
			for node, r := range reports {
				r.Retired = retired[node]
				reports[node] = r
			}
			c, err := b.Propose(reports)
			if tc.err != "" {
				require.ErrorContains(t, err, tc.err)
				return
			}
			require.NoError(t, err)
			require.Equal(t, tc.wait, c.Wait)
			require.False(t, c.Supersedes(old), "before the bootstrap completes")
			require.True(t, c.next().Supersedes(old))
			require.False(t, c.next().Supersedes(&Catalog{ID: old.ID + 1}))
		})
	}
}

func TestBootstrap_StartsAtOldestMachineVersion(t *testing.T) {
	for _, oldest := range []statemachine.Version{1, 2} {
		var b Bootstrap
		reports := emptyNodes(&b)
		for id, r := range reports {
			r.MachineVersion = oldest + statemachine.Version(id%2)
			reports[id] = r
		}
		c, err := b.Propose(reports)
		require.NoError(t, err)
		require.Equal(t, oldest, c.MachineVersion)
		require.Equal(t, oldest, c.BootstrapVersion)
	}
}
