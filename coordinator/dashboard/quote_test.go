package dashboard

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestQuoteIfNeeded_TellsKeysApart(t *testing.T) {
	for key, want := range map[string]string{
		"o/x":               "o/x",
		"o/x\u200b":         `"o/x\u200b"`,
		"o/x\ufe0f":         `"o/x\ufe0f"`,
		"o/x\U000e0100":     `"o/x\U000e0100"`,
		"o/\u034fx":         `"o/\u034fx"`,
		"o/x\u3164":         `"o/x\u3164"`,
		"o/x\u2800":         `"o/x\u2800"`,
		"caf\u00e9":         "café",
		"\u00fc/cafe\u0301": `"ü/cafe\u0301"`,
		"\u212b":            `"\u212b"`,          // the angstrom sign, which looks like Å
		"\u1112\u1161":      "\"\u1112\\u1161\"", // the letters of 하
		"Vi\u00ea\u0323t":   `"Viê\u0323t"`,
		"Vie\u0323\u0302t":  `"Vie\u0323\u0302t"`,
		"\u0438\u0306":      `"и\u0306"`,
		"\u212b\u0323":      `"\u212b\u0323"`,
		"\u034f\u0301":      `"\u034f\u0301"`,
		"\xff\"e\u0301\xcc": `"\xff\"e\u0301\xcc"`,
		"हिन्दी/한국어":        "हिन्दी/한국어",
	} {
		assert.Equal(t, want, quoteIfNeeded(key))
		assert.Equal(t, key, unquoteIfQuoted(want))
	}
}
