package protocol

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestVersionIn(t *testing.T) {
	vcs := []debug.BuildSetting{{Key: "vcs.revision", Value: "0123456789abcdef"}, {Key: "vcs.modified", Value: "true"}}
	asMain := func(version string, settings []debug.BuildSetting) debug.BuildInfo {
		return debug.BuildInfo{Main: debug.Module{Path: modulePath, Version: version}, Settings: settings}
	}
	asDependency := func(replace *debug.Module) debug.BuildInfo {
		return debug.BuildInfo{
			Main: debug.Module{Path: "example.com/app", Version: "v9.0.0"},
			Deps: []*debug.Module{
				{Path: modulePath + "/contrib/pgxfence", Version: "v8.0.0"},
				{Path: modulePath, Version: "v0.1.0", Replace: replace},
			},
			Settings: vcs,
		}
	}
	for name, c := range map[string]struct {
		info debug.BuildInfo
		want string
	}{
		"installed":             {asMain("v0.1.0", vcs), "v0.1.0"},
		"clone":                 {asMain("(devel)", vcs), "0123456789ab+dirty"},
		"clone without VCS":     {asMain("(devel)", nil), "(devel)"},
		"dependency":            {asDependency(nil), "v0.1.0"},
		"replaced by version":   {asDependency(&debug.Module{Path: modulePath, Version: "v0.1.1"}), "v0.1.1"},
		"replaced by fork":      {asDependency(&debug.Module{Path: "example.com/fork", Version: "v0.2.0"}), "example.com/fork@v0.2.0"},
		"replaced by directory": {asDependency(&debug.Module{Path: "../palisade", Version: "(devel)"}), "(devel)"},
		"no modules":            {debug.BuildInfo{}, "(unknown)"},
	} {
		require.Equal(t, c.want, versionIn(&c.info), name)
	}
}
