package catalog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

// emptyNodes returns the reports of nodes 1 to 3 as they wait to bootstrap with b.
func emptyNodes(b *Bootstrap) Reports {
	b.Size = 3
	b.Groups = 2
	return Reports{1: {Store: "x", Bootstrap: b}, 2: {Store: "y", Bootstrap: b}, 3: {Store: "z", Bootstrap: b}}
}

func TestBootstrap(t *testing.T) {
	b := Bootstrap{Settings: Settings{MaxTTL: time.Minute}}
	reports := emptyNodes(&b)
	c, err := b.ProposeAmong(reports, 1, time.Unix(0, 0))
	require.NoError(t, err)
	require.True(t, c.Bootstrapped())
	require.Zero(t, c.Wait)

	reports[3] = Report{Store: "wiped", Bootstrap: &b}
	again, err := b.ProposeAmong(reports, 1, time.Unix(0, 0))
	require.NoError(t, err)
	require.NotEqual(t, c.ID, again.ID)

	other := b
	other.Groups, other.Size = 3, 5
	require.Equal(t, "Size is 3 here and 5 there, Groups is 2 here and 3 there", b.Diff(other))
	for _, config := range []*Bootstrap{nil, &other} {
		reports[3] = Report{Store: "z", Bootstrap: config}
		_, err = b.ProposeAmong(reports, 1, time.Unix(0, 0))
		require.ErrorContains(t, err, "node 3 has")
	}
}

func TestConfirm(t *testing.T) {
	c := voterCatalog("x", "y", "z")
	c.Version = 0
	reports := Reports{3: {Store: "z"}}
	reports[1], reports[2] = Report{Store: "x", Cluster: c.ID}, Report{Store: "y", Cluster: c.ID}
	_, err := c.Confirm(reports)
	require.ErrorContains(t, err, "waiting for node 3")
	reports[3] = Report{Store: "wiped"}
	confirmed, err := c.Confirm(reports)
	require.NoError(t, err)
	require.Equal(t, c.next(), confirmed, "the lost directory is replaced later")
	reports[3] = Report{Store: "z", Cluster: c.ID}
	c, err = c.Confirm(reports)
	require.NoError(t, err)
	require.True(t, c.Bootstrapped())
}

func TestBootstrap_StartsAtOldestMachineVersion(t *testing.T) {
	for _, oldest := range []statemachine.Version{1, 2} {
		var b Bootstrap
		reports := emptyNodes(&b)
		for id, r := range reports {
			r.MachineVersion = oldest + statemachine.Version(id%2)
			reports[id] = r
		}
		c, err := b.ProposeAmong(reports, 1, time.Unix(0, 0))
		require.NoError(t, err)
		require.Equal(t, oldest, c.MachineVersion)
		require.Equal(t, oldest, c.BootstrapVersion)
	}
}
