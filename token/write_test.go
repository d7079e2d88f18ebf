package token_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestWrite_Validate(t *testing.T) {
	good := token.Write{Resource: "invoices", Token: 5, IdempotencyKey: "invoices of 2026-11"}
	require.NoError(t, good.Validate())
	for name, change := range map[string]func(*token.Write){
		"no key":             func(w *token.Write) { w.IdempotencyKey = "" },
		"longest resource":   func(w *token.Write) { w.Resource = strings.Repeat("r", 512) },
		"longest key":        func(w *token.Write) { w.IdempotencyKey = token.IdempotencyKey(strings.Repeat("o", 255)) },
		"control characters": func(w *token.Write) { w.Resource, w.IdempotencyKey = "\x01\n\x7f", "\t" },
		"non-ASCII":          func(w *token.Write) { w.Resource = "Rechnungen für März" },
	} {
		w := good
		change(&w)
		require.NoError(t, w.Validate(), name)
	}
	for name, row := range map[string]struct {
		change  func(*token.Write)
		wantErr string
	}{
		"no resource":        {func(w *token.Write) { w.Resource = "" }, "empty resource name"},
		"long resource":      {func(w *token.Write) { w.Resource = strings.Repeat("r", 513) }, "(513 bytes) is longer than 512 bytes"},
		"resource not UTF-8": {func(w *token.Write) { w.Resource = "a\xff" }, `resource name "a\xff" is not UTF-8`},
		"resource with 0":    {func(w *token.Write) { w.Resource = "a\x00b" }, `resource name "a\x00b" has a zero byte`},
		"zero token":         {func(w *token.Write) { w.Token = 0 }, `zero token (for resource "invoices")`},
		"64 bits":            {func(w *token.Write) { w.Token = 1<<63 | 5 }, "needs more than 53 bits"},
		"54 bits":            {func(w *token.Write) { w.Token = 1 << 53 }, "needs more than 53 bits"},
		"long key": {
			func(w *token.Write) { w.IdempotencyKey = token.IdempotencyKey(strings.Repeat("o", 256)) },
			"(256 bytes) is longer than 255 bytes",
		},
		"key not UTF-8": {func(w *token.Write) { w.IdempotencyKey = "\xc3" }, `idempotency key "\xc3" is not UTF-8`},
		"key with 0":    {func(w *token.Write) { w.IdempotencyKey = "\x00" }, "has a zero byte"},
	} {
		w := good
		row.change(&w)
		err := w.Validate()
		require.ErrorIs(t, err, token.ErrInvalid, name)
		require.ErrorContains(t, err, row.wantErr, name)
	}
}

func TestWrite_CheckFence(t *testing.T) {
	w := token.Write{Resource: "invoices", Token: 5}
	for _, highest := range []token.Token{0, 1, 4} {
		require.NoError(t, w.CheckFence(highest))
	}
	require.NoError(t, w.CheckFence(5))
	require.Equal(t, &token.StaleError{Resource: "invoices", Given: 5, Highest: 6}, w.CheckFence(6))
}
