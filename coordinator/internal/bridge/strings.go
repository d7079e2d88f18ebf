package bridge

import "strings"

// CloneStrings returns a copy of list. Unlike slices.Clone, it also copies the bytes of each
// string, which a caller may reuse; see "Arguments" in the documentation of package coordinator.
func CloneStrings(list []string) []string {
	clone := make([]string, len(list))
	for i, s := range list {
		clone[i] = strings.Clone(s)
	}
	return clone
}
