package main

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

var versionPattern = regexp.QuoteMeta(protocol.BuildVersion())

func TestVersion_WithoutCluster(t *testing.T) {
	own := "palisadectl: +" + versionPattern
	expect(t, "version", 0, own, "set --endpoints")
	expect(t, "--version", 0, own)
	want := fmt.Sprintf(`{"palisadectl": {"version": %q, "protocol_version": %d}, "stale": false, "members": []}`, protocol.BuildVersion(), protocol.Version)
	require.JSONEq(t, want, expect(t, "version -o json", 0))

	unreachable := "version --insecure --cluster billing --command-timeout 10ms --endpoints " + testutil.ReserveAddrs(t, 1)[0]
	expect(t, unreachable, exitUnavailable, own)
	expect(t, unreachable+" -o json", exitUnavailable, `"version": "`+versionPattern)
}

func TestVersion_Members(t *testing.T) {
	c := newTestCluster(t)
	stopped := c.open(t, 2)
	expect(t, "member resize 3 --no-wait", 0)
	awaitOutput(t, "version", 0, "node-2")
	require.NoError(t, stopped.Close())
	first := fmt.Sprintf(`\nnode-1 +\S+ +%s +%d +%d\n`, versionPattern, protocol.Version, statemachine.CurrentVersion)
	const second = `\nnode-2 +\S+ +unreachable +- +-\n`
	expect(t, "version", 0, first, second)
	expect(t, "version -o json", 0, `"reachable": true,\s+"version": "`+versionPattern, `"reachable": false`)
	expect(t, "member list", 0, `\nnode-1 .* `+versionPattern)
}
