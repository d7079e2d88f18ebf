package dashboard

import (
	"strconv"
	"strings"
	"unicode"

	"golang.org/x/text/unicode/norm"
)

// quoteIfNeeded returns s as a Go string literal if any of it needs escaping, or if it begins or
// ends with a space, which a page would not show.
func quoteIfNeeded(s string) string {
	if escaped := escape(s); escaped != s || strings.TrimSpace(s) != s {
		return `"` + escaped + `"`
	}
	return s
}

// unquoteIfQuoted reverses quoteIfNeeded. It returns any other text unchanged, such as "hi" with
// its quotes.
func unquoteIfQuoted(s string) string {
	if unquoted, err := strconv.Unquote(s); err == nil && quoteIfNeeded(unquoted) == s {
		return unquoted
	}
	return s
}

// escape returns the inside of a Go string literal for s. Besides what strconv.Quote escapes, it
// escapes what would let two keys look alike: invisible characters, and each character with its
// marks that is not in Unicode's composed form, such as e followed by U+0301.
func escape(s string) string {
	if norm.NFC.IsNormalString(s) && !strings.ContainsFunc(s, isInvisible) {
		return trimQuotes(strconv.Quote(s))
	}
	var b strings.Builder
	for s != "" {
		size := norm.NFC.NextBoundaryInString(s, true)
		character := s[:size]
		s = s[size:]
		quote := strconv.Quote
		if !norm.NFC.IsNormalString(character) || strings.ContainsFunc(character, isInvisible) {
			quote = strconv.QuoteToASCII
		}
		b.WriteString(trimQuotes(quote(character)))
	}
	return b.String()
}

func trimQuotes(literal string) string { return literal[1 : len(literal)-1] }

// isInvisible reports whether r is drawn as nothing or as a blank, although strconv counts it as
// printable.
func isInvisible(r rune) bool {
	const brailleBlank = '\u2800'
	return r == brailleBlank || unicode.In(r, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point)
}
