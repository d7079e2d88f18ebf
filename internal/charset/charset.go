// Package charset defines the characters that names and other text may contain.
package charset

import (
	"strings"
	"unicode"
	"unicode/utf8"
)

// Name reports whether s has only ASCII letters, digits, '-', '_' and '.', as the names of
// clusters, clients and hosts must.
func Name(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool {
		alphanumeric := 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9'
		return !alphanumeric && !strings.ContainsRune("-_.", r)
	})
}

// Printable reports whether s is UTF-8 without control characters. Such text can appear in the logs
// and errors of other processes, and can be stored as JSON, which alters invalid UTF-8.
func Printable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}
