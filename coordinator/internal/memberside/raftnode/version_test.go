package raftnode

import (
	"os"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDragonboat_RequiredVersionIsAudited(t *testing.T) {
	goMod, err := os.ReadFile("../../../../go.mod")
	require.NoError(t, err)
	require.Contains(t, string(goMod), dragonboatPath+" "+auditedDragonboat, `see "Upgrading Dragonboat" in docs/internals/dragonboat.md`)
}

func TestDragonboat_LinkedVersion(t *testing.T) {
	replacedBy := func(path, version string) debug.Module {
		return debug.Module{Path: dragonboatPath, Version: auditedDragonboat, Replace: &debug.Module{Path: path, Version: version}}
	}
	for want, module := range map[string]debug.Module{
		auditedDragonboat:           {Path: dragonboatPath, Version: auditedDragonboat},
		"v4.0.1":                    {Path: dragonboatPath, Version: "v4.0.1"},
		"v4.0.2":                    replacedBy(dragonboatPath, "v4.0.2"),
		"fork@" + auditedDragonboat: replacedBy("fork", auditedDragonboat),
		"../copy@(devel)":           replacedBy("../copy", "(devel)"),
		unknownDragonboat:           {Path: "other"},
	} {
		require.Equal(t, want, dragonboatIn(&debug.BuildInfo{Path: "ledger", Deps: []*debug.Module{&module}}))
	}
}
