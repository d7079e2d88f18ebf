package main

import (
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/setting"
)

func TestGlobalFlags_HaveVariables(t *testing.T) {
	var c cli
	c.rootCommand()
	found := map[*pflag.Flag]bool{}
	for _, s := range setting.All {
		found[c.flagOf(s)] = true
	}
	c.flags.VisitAll(func(flag *pflag.Flag) { require.True(t, found[flag], flag.Name) })
}

func TestGlobalFlags_InEnvironmentOfMember(t *testing.T) {
	c := newTestCluster(t)
	for name, value := range map[string]string{
		"ENDPOINTS": "", "SEEDS": c.addrs[0], "CERT": "certs/member.pem", "KEY": "certs/member.key\n",
		"NAME": "application", "TTL": "not for palisadectl",
	} {
		t.Setenv(setting.Prefix+name, value)
	}
	expect(t, "member list", exitUsage, "PALISADE_CERT: wrong certificate role", "pass an administrator's with --cert and --key")
	expect(t, "member list --key absent", exitUsage, "--key: open absent")
	code, output := invoke(t, "member list --cert certs/admin-alice.pem --key certs/admin-alice.key")
	require.Zero(t, code, output)
	require.Contains(t, output, c.addrs[0])

	t.Setenv("PALISADE_OUTPUT", "yaml")
	t.Setenv("PALISADE_COMMAND_TIMEOUT", "5")
	expect(t, "status", exitUsage, "PALISADE_OUTPUT", "PALISADE_COMMAND_TIMEOUT")
}
