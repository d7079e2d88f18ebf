package dashboard

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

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
// escapes what would let two keys look alike: invisible characters, and what is not in Unicode's
// composed form. A letter with separate marks, such as ê followed by U+0323, keeps the letter. All
// of its marks are escaped, or a browser would draw some on the last digit of an escape.
func escape(s string) string {
	if isUnambiguous(s) {
		return trimQuotes(strconv.Quote(s))
	}
	var b strings.Builder
	for s != "" {
		size := norm.NFC.NextBoundaryInString(s, true)
		character := s[:size] // with its marks
		s = s[size:]

		_, letterSize := utf8.DecodeRuneInString(character)
		kept := 0
		switch {
		case isUnambiguous(character):
			kept = size
		case isUnambiguous(character[:letterSize]):
			kept = letterSize
		}
		b.WriteString(trimQuotes(strconv.Quote(character[:kept])))
		b.WriteString(trimQuotes(strconv.QuoteToASCII(character[kept:])))
	}
	return b.String()
}

// isUnambiguous reports whether s is in composed form, and has no invisible character.
func isUnambiguous(s string) bool {
	return norm.NFC.IsNormalString(s) && !strings.ContainsFunc(s, isInvisible)
}

func trimQuotes(literal string) string { return literal[1 : len(literal)-1] }

// isInvisible reports whether r is drawn as nothing or as a blank, although strconv counts it as
// printable.
func isInvisible(r rune) bool {
	const brailleBlank = '\u2800'
	return r == brailleBlank || unicode.In(r, unicode.Variation_Selector, unicode.Other_Default_Ignorable_Code_Point)
}
