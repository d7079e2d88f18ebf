package catalog

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestWarningKinds_AreDocumented(t *testing.T) {
	runbooks, err := os.ReadFile("../../../docs/runbooks/cluster.md")
	require.NoError(t, err)
	for _, kind := range WarningKinds {
		require.Contains(t, string(runbooks), "\n| `"+kind+"` |")
	}
}

func TestSettingWarnings(t *testing.T) {
	const none = `^\[\]$`
	const replace = ".*recover --replace`, which ends all leases"
	const spare = 4
	for name, tc := range map[string]struct {
		want   string
		change func(stored *Catalog, configured *Bootstrap)
	}{
		"same":          {none, func(*Catalog, *Bootstrap) {}},
		"recovered":     {none, func(c *Catalog, _ *Bootstrap) { c.Generation = 1 }},
		"lower MaxTTL":  {none, func(_ *Catalog, b *Bootstrap) { b.MaxTTL = time.Second }},
		"higher MaxTTL": {"PALISADE_MAX_TTL=1m0s" + replace, func(_ *Catalog, b *Bootstrap) { b.MaxTTL = time.Hour }},
		"groups":        {"PALISADE_GROUPS=2" + replace, func(_ *Catalog, b *Bootstrap) { b.Groups = 8 }},
		"replicas":      {"PALISADE_REPLICAS=0" + replace, func(_ *Catalog, b *Bootstrap) { b.Replicas = 3 }},
		"size 1":        {"PALISADE_SIZE=3" + replace, func(_ *Catalog, b *Bootstrap) { b.Size = 1 }},
		"size 5":        {"if you want 5, run `palisadectl member resize 5`", func(_ *Catalog, b *Bootstrap) { b.Size = 5 }},
		"resized":       {"if you want 5, set PALISADE_SIZE=5", func(c *Catalog, _ *Bootstrap) { c.Size = 5 }},
		"size that Replicas forbids": {"PALISADE_SIZE=3" + replace, func(c *Catalog, b *Bootstrap) {
			c.Replicas = 3
			b.Size = 5
		}},
	} {
		c := clusterOf(t, 1, 2, 3)
		configured := c.config()
		tc.change(c, &configured)
		reports := Reports{}
		for _, m := range c.Members {
			reports[m.ID] = Report{Store: m.Store, Config: configured}
		}
		require.Regexp(t, tc.want, fmt.Sprint(c.settingWarnings(reports)), name)

		reports[spare] = Report{Store: "spare", Cluster: c.ID, MachineVersion: c.MachineVersion, Config: c.config()}
		require.Empty(t, c.settingWarnings(reports), "%s, while a spare has the stored values", name)
		delete(reports, spare)
		delete(reports, 3)
		require.Empty(t, c.settingWarnings(reports), "%s, while a member is down", name)
	}
}

// The spare's seeds lead to the other cluster, so it cannot become a member of this one.
func TestSecondClusterWarnings_FromUnlistedSpare(t *testing.T) {
	c := clusterOf(t, 1, 2, 3)
	warning := Warning{Kind: WarnSecondCluster}
	reports := Reports{4: {Store: "spare", Cluster: c.ID, NotInSeeds: true, SecondCluster: &warning}}
	require.Equal(t, []Warning{warning}, c.secondClusterWarnings(reports))
}
