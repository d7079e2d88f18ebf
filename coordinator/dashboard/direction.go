package dashboard

import (
	"html/template"
	"regexp"
	"strings"
)

// inOrder escapes s, and puts each phrase of right-to-left letters in a bdi element. style.css
// draws everything else from left to right. A browser would otherwise draw the keys "a/W/12" and
// "a/12/W" alike, where W is a Hebrew word.
func inOrder(s string) template.HTML {
	var b strings.Builder
	end := 0
	for _, match := range rightToLeftPhrase.FindAllStringIndex(s, -1) {
		b.WriteString(template.HTMLEscapeString(s[end:match[0]]))
		phrase := template.HTMLEscapeString(s[match[0]:match[1]])
		// In an element of their own, escapes keep their backslash on the left.
		b.WriteString("<bdi>" + runeEscapes.ReplaceAllString(phrase, "<bdi>$0</bdi>") + "</bdi>")
		end = match[1]
	}
	b.WriteString(template.HTMLEscapeString(s[end:]))
	return template.HTML(b.String())
}

const (
	// rightToLeftLetter matches a letter of a right-to-left script in modern use, the Arabic
	// tatweel, or the Hebrew maqaf, geresh or gershayim. [^\PL\P{X}] is a letter of script X, which
	// leaves out the script's digits.
	rightToLeftLetter = `(?:[^\PL\P{Arabic}]|[^\PL\P{Hebrew}]|[^\PL\P{Syriac}]|[^\PL\P{Thaana}]|[^\PL\P{Nko}]|[^\PL\P{Adlam}]|` +
		`[\x{640}\x{5be}\x{5f3}\x{5f4}])`

	// runeEscape matches what quoteIfNeeded writes for a mark, or for an invisible character such
	// as the non-joiner within a Persian word.
	runeEscape = `\\u[0-9a-f]{4}`

	// joiner matches what can stand between two letters of one phrase: a space, a dash, an
	// underscore, a period, an Arabic comma, an apostrophe, a quotation mark or an escape. Anything
	// else, such as a slash, a colon or a digit, separates two parts of a key.
	joiner = `(?:[ \p{Pd}\p{Pc}.\x{60c}'’"”]|\\"|` + runeEscape + `)`
)

var (
	// rightToLeftPhrase matches such letters with their marks, and the joiners between them. It
	// includes no joiner at either end, or "-W" and "W-" could look alike.
	rightToLeftPhrase = regexp.MustCompile(rightToLeftLetter + `(?:\pM|` + joiner + `*` + rightToLeftLetter + `)*`)

	runeEscapes = regexp.MustCompile(`(?:` + runeEscape + `)+`)
)
