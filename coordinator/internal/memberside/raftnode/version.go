package raftnode

import (
	"runtime/debug"
	"strings"
	"sync"
)

const (
	dragonboatPath = "github.com/lni/dragonboat/v4"
	// auditedDragonboat is the version whose source was checked against
	// docs/internals/dragonboat.md.
	auditedDragonboat = "v4.0.0-20250723143628-076c7f6497dc"
	unknownDragonboat = "(unknown)"
)

// linkedDragonboat returns the version of Dragonboat in this program. Our go.mod sets only a
// minimum, which the program can raise or replace.
var linkedDragonboat = sync.OnceValue(func() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return unknownDragonboat
	}
	return dragonboatIn(info)
})

func dragonboatIn(info *debug.BuildInfo) string {
	for _, m := range info.Deps {
		switch {
		case m.Path != dragonboatPath:
		case m.Replace == nil:
			return m.Version
		case m.Replace.Path == dragonboatPath:
			return m.Replace.Version
		default:
			return m.Replace.Path + "@" + m.Replace.Version
		}
	}
	// The go command may list no modules in a test binary. Tests must still run the code that
	// production does.
	if strings.HasSuffix(info.Path, ".test") {
		return auditedDragonboat
	}
	return unknownDragonboat
}
