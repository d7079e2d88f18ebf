package protocol

import (
	"runtime/debug"
	"sync"
)

// This file reports which version of Palisade a program contains.

const (
	modulePath = "github.com/palisade-go/palisade"

	develVersion   = "(devel)" // the go command's version for source code in a directory
	unknownVersion = "(unknown)"

	revisionDigits = 12 // as in a pseudo-version
)

// BuildVersion returns the version of Palisade in this program, for display. It is one of:
//
//   - the module version, such as "v0.1.0" or a pseudo-version
//   - "path@version" if another module replaces Palisade
//   - the VCS revision, with "+dirty" after local changes, if the build has no module version
//   - "(devel)" for other source code in a directory
//   - "(unknown)" if the program was built without module information
func BuildVersion() string { return buildVersion() }

var buildVersion = sync.OnceValue(func() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return unknownVersion
	}
	return versionIn(info)
})

func versionIn(info *debug.BuildInfo) string {
	if info.Main.Path == modulePath {
		v := moduleVersion(&info.Main)
		if v == develVersion {
			return revision(info.Settings)
		}
		return v
	}
	// The VCS settings describe the application here, so they say nothing about Palisade.
	for _, dependency := range info.Deps {
		if dependency.Path == modulePath {
			return moduleVersion(dependency)
		}
	}
	return unknownVersion
}

func moduleVersion(m *debug.Module) string {
	if m.Replace != nil {
		m = m.Replace
	}
	switch {
	case m.Version == "" || m.Version == develVersion:
		return develVersion
	case m.Path != modulePath:
		return m.Path + "@" + m.Version
	}
	return m.Version
}

// revision returns the VCS revision of the main module, or devel if the build did not record it.
func revision(settings []debug.BuildSetting) string {
	var id, suffix string
	for _, s := range settings {
		switch {
		case s.Key == "vcs.revision":
			id = s.Value[:min(len(s.Value), revisionDigits)]
		case s.Key == "vcs.modified" && s.Value == "true":
			suffix = "+dirty"
		}
	}
	if id == "" {
		return develVersion
	}
	return id + suffix
}
