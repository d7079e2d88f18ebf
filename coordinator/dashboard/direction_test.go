package dashboard

import (
	"html"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestInOrder_KeepsWordsWhole(t *testing.T) {
	// W stands for a Hebrew word, and brackets for a bdi element.
	const word = "\u05d0\u05d1"
	abbreviate := strings.NewReplacer(word, "W", "<bdi>", "[", "</bdi>", "]")
	for key, want := range map[string]string{
		"W-W_W W.W'W":     "[W-W_W W.W'W]",
		"W - W":           "[W - W]",
		"W\u05beW\u05f4W": "[W\u05beW\u05f4W]",
		"W\u05f3":         "[W\u05f3]",
		`W"W`:             `"[W\"W]"`,
		"W\u200cW":        `"[W[\u200c]W]"`,
		"W\u05bc\u05b8W":  `"[W[\u05bc\u05b8]W]"`, // marks that are not in their normal order
		"W/W:W":           "[W]/[W]:[W]",
		"-W-12-W_":        "-[W]-12-[W]_",
		"W(W)":            "[W]([W])",
	} {
		shown := inOrder(quoteIfNeeded(strings.ReplaceAll(key, "W", word)))
		assert.Equal(t, want, html.UnescapeString(abbreviate.Replace(string(shown))))
	}
	assert.EqualValues(t, "&lt;<bdi>"+word+"&#34;"+word+"</bdi>&gt;", inOrder("<"+word+`"`+word+">"))
}
