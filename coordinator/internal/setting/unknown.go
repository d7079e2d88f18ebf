package setting

import (
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"
)

// CheckUnknownVariables adds a problem for each environment variable that may be misspelled. It
// does not show the value, which may be a secret.
//
// A warning would not do for a member. If the variable was meant to name the policy file, for
// example, the member would let every client lock and list every key. Neither the name nor the
// value tells reliably what was meant.
func (e *Env) CheckUnknownVariables() {
	for _, name := range unknownVariables() {
		e.Addf("%.64s is not a setting: correct its name (see docs/reference/configuration.md), unset it, or give it another prefix", name)
	}
}

// WarnOfUnknownVariables logs each environment variable that may be misspelled. It does not log the
// value, which may be a secret.
func WarnOfUnknownVariables(logger *slog.Logger) {
	for _, name := range unknownVariables() {
		logger.Warn("ignoring an unknown environment variable; check its spelling", "name", name)
	}
}

// unknownVariables returns the names of the environment variables that have the prefix, in any
// letter case, but are neither settings nor Service links. An empty variable counts as unset.
func unknownVariables() []string {
	var names []string
	for _, entry := range os.Environ() {
		name, value, _ := strings.Cut(entry, "=")
		hasPrefix := strings.HasPrefix(strings.ToUpper(name), Prefix)
		if !hasPrefix || strings.TrimSpace(value) == "" {
			continue
		}
		isSetting := slices.ContainsFunc(All, func(s Setting) bool { return s.Variable == name })
		if !isSetting && !isServiceLink(name, value) {
			names = append(names, name)
		}
	}
	return names
}

// serviceLink matches the names of all Service links but NAME_PORT.
var serviceLink = regexp.MustCompile(`_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_PROTO|_PORT|_ADDR)?)$`)

// isServiceLink reports whether a variable is one that Kubernetes adds to a container for each
// Service in its namespace. Those have our prefix if the Service is called "palisade" or
// "palisade-members", for example.
func isServiceLink(name, value string) bool {
	// The link NAME_PORT is a URL. With a number, someone has tried to choose a port.
	isPortLink := strings.HasSuffix(name, "_PORT") && strings.Contains(value, "://")
	return isPortLink || serviceLink.MatchString(name)
}
