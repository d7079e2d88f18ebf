package member

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

func threeSeeds() []string { return []string{"a.example:7400", "b.example:7400", "c.example:7400"} }

func TestConfig_Defaults(t *testing.T) {
	single := Config{Dir: "d", Size: 1}.withDefaults()
	require.Empty(t, single.validate())
	require.Equal(t, 100*time.Millisecond, single.ElectionTimeout)

	c := Config{Dir: "d", Storage: Ephemeral, Cluster: "billing", Seeds: threeSeeds(), TLS: transport.Insecure}.withDefaults()
	require.Empty(t, c.validate())
	require.Equal(t, time.Second, c.ElectionTimeout)
	require.Equal(t, time.Minute, c.MaxTTL)
	require.Equal(t, 4, c.Groups)
	require.Equal(t, ":7400", c.Listen)
	require.Equal(t, ClientLimits{MaxConnections: 8192, MaxSessions: 8192, MaxBytes: 64 << 20, MaxWatches: 8192}, c.ClientLimits)

	loopback := Config{Seeds: threeSeeds(), Advertise: "127.0.0.1:7400"}.withDefaults()
	require.Equal(t, "127.0.0.1:7400", loopback.Listen)
}

func TestConfig_AcceptsBoundaryValues(t *testing.T) {
	for _, c := range []Config{
		{ElectionTimeout: 100 * time.Millisecond},
		{ElectionTimeout: time.Minute, MaxTTL: 24 * time.Hour},
		{Groups: 32, Replicas: 7, Size: 63},
		{Groups: 1, Listen: "127.0.0.1:1"},
		{Listen: ":1"},
		{Listen: "[::1]:7400"},
	} {
		c.Dir, c.Cluster, c.Seeds, c.TLS = "d", strings.Repeat("c", 64), threeSeeds(), transport.Insecure
		c.Storage = Persistent
		require.Empty(t, c.withDefaults().validate())
	}
}

func TestConfig_ReportsInvalidPortOnce(t *testing.T) {
	c := Config{Dir: "d", Cluster: "x", Seeds: threeSeeds(), TLS: transport.Insecure}
	c.Seeds[0] = "a.example:0"
	err := errors.Join(c.withDefaults().validate()...)
	require.ErrorContains(t, err, "Seeds[0]")
	require.NotContains(t, err.Error(), "Listen")
}

func TestConfig_CopiesSeeds(t *testing.T) {
	seeds := threeSeeds()
	c := Config{Dir: "d", Cluster: "x", Seeds: seeds}.withDefaults()
	c.Seeds[0] = "changed:1"
	require.Equal(t, "a.example:7400", seeds[0])
}

// Deployments derive their grace periods from these values.
func TestConfig_MaxCloseDuration(t *testing.T) {
	require.Equal(t, 44*time.Second, Config{Seeds: threeSeeds()}.MaxCloseDuration())
	require.Equal(t, 31*time.Second+300*time.Millisecond, Config{}.MaxCloseDuration(), "a single node")
	require.Equal(t, 161*time.Second, Config{Seeds: threeSeeds(), ElectionTimeout: 10 * time.Second}.MaxCloseDuration())
}

func TestConfig_CopiesStrings(t *testing.T) {
	config := func(text func(string) string) Config {
		return Config{
			Dir:        text("dir"),
			Cluster:    text("cluster"),
			Seeds:      []string{text("seed:1")},
			Name:       text("name"),
			TLS:        transport.TLS{CAFile: text("ca"), CertFile: text("cert"), KeyFile: text("key")},
			Listen:     text("listen:1"),
			Advertise:  text("advertise:1"),
			Zone:       text("zone"),
			PolicyFile: text("policy"),
		}.withDefaults()
	}
	var reused testutil.ReusedStrings
	got := config(reused.New)
	reused.Overwrite()
	require.Equal(t, config(func(s string) string { return s }), got)
}
