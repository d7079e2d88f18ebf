package kube

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
)

func TestPeersFromStatefulSet(t *testing.T) {
	for _, c := range []struct {
		hostname string
		service  HeadlessService
		initial  int
		port     uint16
		id       coordinator.NodeID
		peers    map[coordinator.NodeID]string
	}{
		{"app-0", "app", 1, 7400, 1, map[coordinator.NodeID]string{1: "app-0.app:7400"}},
		{"app-2", "app", 3, 7400, 3, map[coordinator.NodeID]string{1: "app-0.app:7400", 2: "app-1.app:7400", 3: "app-2.app:7400"}},
		{"lock-2b-1", "locks.prod.svc.cluster.local", 3, 1, 2, map[coordinator.NodeID]string{
			1: "lock-2b-0.locks.prod.svc.cluster.local:1",
			2: "lock-2b-1.locks.prod.svc.cluster.local:1",
			3: "lock-2b-2.locks.prod.svc.cluster.local:1",
		}},
		{"0-4", "7", 5, 65535, 5, map[coordinator.NodeID]string{
			1: "0-0.7:65535", 2: "0-1.7:65535", 3: "0-2.7:65535", 4: "0-3.7:65535", 5: "0-4.7:65535",
		}},
	} {
		id, peers, err := PeersFromStatefulSet(c.hostname, c.service, c.initial, c.port)
		require.NoError(t, err, c.hostname)
		require.Equal(t, c.id, id)
		require.Equal(t, c.peers, peers)
	}
	id, peers, err := PeersFromStatefulSet("app-6", "app", 4, 7400) // added after bootstrap
	require.NoError(t, err)
	require.Equal(t, coordinator.NodeID(7), id)
	require.Len(t, peers, 7)
}

func TestPeersFromStatefulSet_InvalidArguments(t *testing.T) {
	long := strings.Repeat("x", 64)
	for _, c := range []struct {
		name     string
		hostname string
		service  HeadlessService
		initial  int
		port     uint16
		want     []string
	}{
		{"NoHostname", "", "app", 3, 7400, []string{`hostname "": has an empty label`}},
		{"NoOrdinal", "app", "app", 3, 7400, []string{`hostname "app": must end in a hyphen and the ordinal`}},
		{"OrdinalAlone", "0", "app", 3, 7400, []string{`hostname "0": must end in a hyphen and the ordinal`}},
		{"NoSet", "-0", "app", 3, 7400, []string{`hostname "-0": label "-0" must not begin or end with a hyphen`}},
		{"EmptyOrdinal", "app-", "app", 3, 7400, []string{`label "app-" must not begin or end with a hyphen`}},
		{"NegativeOrdinal", "app--1", "app", 3, 7400, []string{`hostname "app--1": label "app-" must not`}},
		{"PodOfADeployment", "app-5d9c7b-x2x4z", "app", 3, 7400, []string{`"x2x4z" is not the ordinal of a pod`}},
		{"LeadingZero", "app-01", "app", 3, 7400, []string{`"01" is not the ordinal of a pod`}},
		{"HugeOrdinal", "app-99999999999999999999", "app", 3, 7400, []string{`"99999999999999999999" is not the ordinal`}},
		{"OrdinalOutOfRange", "app-64", "app", 3, 7400, []string{`hostname "app-64": ordinal 64 is out of range`}},
		{"UpperCase", "App-0", "app", 3, 7400, []string{`hostname "App-0": label "App-0" must have lower-case letters`}},
		{"OtherLetters", "äpp-0", "app", 3, 7400, []string{`must have lower-case letters, digits and hyphens only`}},
		{"FullName", "app-0.app.prod", "app", 3, 7400, []string{`hostname "app-0.app.prod": must be a pod name without a domain`}},
		{"LongHostname", long + "-0", "app", 3, 7400, []string{"has 66 bytes: must be at most 63"}},
		{"NoService", "app-0", "", 3, 7400, []string{`service "": must not be empty`}},
		{"ServiceWithAPort", "app-0", "app:7400", 3, 7400, []string{`service "app:7400": label "app:7400" must have`}},
		{"ServiceInUpperCase", "app-0", "App", 3, 7400, []string{`service "App": label "App" must have lower-case`}},
		{"ServiceEndsInADot", "app-0", "app.", 3, 7400, []string{`service "app.": has an empty label`}},
		{"LongLabel", "app-0", HeadlessService("app." + long), 3, 7400, []string{"has 64 bytes: must be at most 63"}},
		{"LongService", "app-0", HeadlessService(strings.Repeat("a.", 94) + "ab"), 3, 7400, []string{"has 190 bytes: must be at most 189"}},
		{"NoPods", "app-0", "app", 0, 7400, []string{"initial size is 0: must be 1, or 3 to 64"}},
		{"TwoPods", "app-0", "app", 2, 7400, []string{"initial size is 2"}},
		{"TooManyPods", "app-0", "app", 65, 7400, []string{"initial size is 65"}},
		{"NoPort", "app-0", "app", 3, 0, []string{"port is 0: must be 1 to 65535"}},
		{"EverythingAtOnce", "app", "", 2, 0, []string{"hostname", "service", "initial", "port"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			id, peers, err := PeersFromStatefulSet(c.hostname, c.service, c.initial, c.port)
			require.ErrorIs(t, err, coordinator.ErrInvalid)
			for _, want := range c.want {
				require.ErrorContains(t, err, want)
			}
			require.Len(t, strings.Split(err.Error(), "\n"), len(c.want), "%v", err)
			require.Zero(t, id)
			require.Nil(t, peers)
		})
	}
	_, _, err := PeersFromStatefulSet("app-0", HeadlessService(strings.Repeat("a.", 94)+"a"), 3, 7400)
	require.NoError(t, err, "189 bytes")
	_, _, err = PeersFromStatefulSet(strings.Repeat("x", 61)+"-0", "app", 3, 7400)
	require.NoError(t, err, "63 bytes")
}

func TestApplyEnv_Zone(t *testing.T) {
	t.Setenv("PALISADE_ZONE", "us-east-1a")
	var cfg member.Config
	require.NoError(t, ApplyEnv(&cfg))
	require.Equal(t, "us-east-1a", cfg.Zone)
}

func TestApplyEnv(t *testing.T) {
	cfg := member.Config{Groups: 4}
	apply := func(vars ...string) error {
		for _, v := range vars {
			name, value, _ := strings.Cut(v, "=")
			t.Setenv("PALISADE_"+name, value)
		}
		return ApplyEnv(&cfg)
	}
	require.NoError(t, apply("JOIN=true", "GROUPS="))
	require.Equal(t, member.Config{Groups: 4, Join: true}, cfg)

	require.NoError(t, apply("JOIN=false", "GROUPS=12", "REPLICAS=3", "MAX_TTL=1m"))
	want := member.Config{Groups: 12, Replicas: 3, MaxTTL: time.Minute}
	require.Equal(t, want, cfg)

	err := apply("JOIN=yes", "GROUPS=2", "MAX_TTL=1")
	require.ErrorIs(t, err, coordinator.ErrInvalid)
	require.Regexp(t, `PALISADE_JOIN.*\nPALISADE_MAX_TTL`, err.Error())
	require.Equal(t, want, cfg)
}
