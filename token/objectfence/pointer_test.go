package objectfence

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func hexID(n int) string { return fmt.Sprintf("%032x", n) }

// goldenPointers returns a minimal and a complete pointer. The golden files must
// never change; a new format needs a new version and new files.
func goldenPointers() map[string]pointer {
	return map[string]pointer{
		"accepted": {Format: 1, Resource: "invoices", Token: 33, Swaps: []string{hexID(1)}},
		"written": {
			Format: 1, Resource: "Rechnungen <für> \"März\"\n", Token: 1<<52 | 7,
			Version: &version{
				Name:  versionName(token.Write{Resource: "Rechnungen <für> \"März\"\n", Token: 1<<52 | 7}, hexID(9)),
				Bytes: 5, SHA256: sumOf([]byte("hello")),
			},
			Operations: []operation{
				{ID: "invoices of 2026-11", Token: 33, Value: []byte{0, 1, 0xff}},
				{ID: "without a value", Token: 1<<52 | 7},
			},
			Swaps: []string{hexID(1), hexID(2), hexID(3)},
		},
	}
}

func TestPointer_Golden(t *testing.T) {
	for name, p := range goldenPointers() {
		file := filepath.Join("testdata", "golden", "pointer-v1-"+name+".json")
		data, err := p.encode()
		require.NoError(t, err)
		want, err := os.ReadFile(file)
		require.NoError(t, err)
		require.Equal(t, string(want), string(data))
		read, err := decodePointer(want, p.Resource)
		require.NoError(t, err)
		require.Equal(t, p, read)
	}
	require.Equal(t, Name("4b227777d4dd1fc61c6f884f48641d02b4d121d3fd328cb08b5531fcacdabf8a.pointer"), PointerName("4"))
	require.Equal(t, Name("4b227777d4dd1fc61c6f884f48641d02b4d121d3fd328cb08b5531fcacdabf8a.version."), VersionPrefix("4"))
	require.NoError(t, versionName(token.Write{Resource: "4", Token: token.Max}, hexID(1)).Validate())
}

func TestPointer_FormatLimits(t *testing.T) {
	require.EqualValues(t, 64, DefaultMaxIdempotencyKeys)
	require.EqualValues(t, 128, IdempotencyKeysLimit)
	require.EqualValues(t, 1024, MaxValueBytes)
	require.EqualValues(t, 64<<20, MaxObjectBytes)
	require.EqualValues(t, 512<<10, MaxPointerBytes)
	require.EqualValues(t, 200, MaxNameBytes)
	require.EqualValues(t, 32, maxSwaps)
}

// Control characters are the worst case, at six bytes each in JSON.
func TestPointer_LargestFits(t *testing.T) {
	p := pointer{Format: 1, Resource: strings.Repeat("\x01", token.MaxResourceBytes), Token: token.Max}
	p.Version = &version{Name: Name(strings.Repeat("v", MaxNameBytes)), Bytes: MaxObjectBytes, SHA256: sumOf(nil)}
	for n := range IdempotencyKeysLimit {
		id := fmt.Sprintf("%03d", n) + strings.Repeat("\x01", token.MaxIdempotencyKeyBytes-3)
		p.Operations = append(p.Operations, operation{token.IdempotencyKey(id), token.Max, make([]byte, MaxValueBytes)})
	}
	for n := range maxSwaps {
		p = p.withSwap(hexID(n))
	}
	data, err := p.encode()
	require.NoError(t, err)
	require.Greater(t, len(data), MaxPointerBytes/2)
	read, err := decodePointer(data, p.Resource)
	require.NoError(t, err)
	require.Equal(t, p, read)
}

func TestPointer_RejectsInvalid(t *testing.T) {
	good := goldenPointers()["written"]
	data, err := good.encode()
	require.NoError(t, err)
	text := string(data)
	for name, bad := range map[string]string{
		"empty":                "",
		"not JSON":             "hello",
		"an array":             "[]",
		"truncated":            text[:len(text)/2],
		"no final newline":     text[:len(text)-1],
		"trailing data":        text + "x",
		"leading space":        " " + text,
		"an unknown field":     strings.Replace(text, "{\n", "{\n  \"x\": 1,\n", 1),
		"duplicate field":      strings.Replace(text, `  "format": 1,`, "  \"format\": 1,\n  \"format\": 1,", 1),
		"a token as a number":  strings.Replace(text, `"token": "33"`, `"token": 33`, 1),
		"no token":             strings.Replace(text, `"token": "4503599627370503",`+"\n  \"version", `"token": "0",`+"\n  \"version", 1),
		"a lower token":        strings.Replace(text, `"token": "4503599627370503",`+"\n  \"version", `"token": "33",`+"\n  \"version", 1),
		"a negative size":      strings.Replace(text, `"bytes": 5`, `"bytes": -5`, 1),
		"a bad hash":           strings.Replace(text, good.Version.SHA256, strings.ToUpper(good.Version.SHA256), 1),
		"invalid version name": strings.Replace(text, string(good.Version.Name), "../x", 1),
		"duplicate key":        strings.Replace(text, "without a value", "invoices of 2026-11", 1),
		"empty key":            strings.Replace(text, "without a value", "", 1),
		"an empty value":       strings.Replace(text, `"value": "AAH/"`, `"value": ""`, 1),
		"invalid swap ID":      strings.Replace(text, hexID(2), "2", 1),
	} {
		require.NotEqual(t, text, bad, name)
		_, err := decodePointer([]byte(bad), good.Resource)
		require.ErrorIs(t, err, ErrCorrupt, name)
	}
	_, err = decodePointer(data, "another")
	require.ErrorIs(t, err, ErrCorrupt)
	require.ErrorContains(t, err, "belongs to")
	_, err = decodePointer([]byte(strings.Replace(text, `"format": 1`, `"format": 2`, 1)), good.Resource)
	require.ErrorIs(t, err, ErrFormat)
	require.ErrorContains(t, err, "has format 2, want 1")
	_, err = decodePointer(make([]byte, MaxPointerBytes+1), good.Resource)
	require.ErrorIs(t, err, ErrCorrupt)
}

func TestPointer_SwapHistory(t *testing.T) {
	p := pointer{Format: 1, Resource: "r", Token: 5}
	require.Empty(t, p.lastSwap())
	require.True(t, p.hasSwapsSince(""))
	for n := range maxSwaps + 1 {
		before := p
		p = p.withSwap(hexID(n))
		require.Equal(t, hexID(n), p.lastSwap())
		require.False(t, before.hasSwap(hexID(n)), "withSwap must copy")
		require.Equal(t, n < maxSwaps-1, p.hasSwapsSince(""), n)
	}
	require.Len(t, p.Swaps, maxSwaps)
	require.False(t, p.hasSwap(hexID(0)))
	require.True(t, p.hasSwap(hexID(1)))
	require.False(t, p.hasSwapsSince(hexID(0)))
}

func FuzzPointer(f *testing.F) {
	for _, p := range goldenPointers() {
		data, err := p.encode()
		require.NoError(f, err)
		f.Add(data, p.Resource)
	}
	f.Add([]byte(`{"format":1}`), "r")
	f.Fuzz(func(t *testing.T, data []byte, resource string) {
		p, err := decodePointer(data, resource)
		if err != nil {
			require.True(t, strings.Contains(err.Error(), ErrCorrupt.Error()) || strings.Contains(err.Error(), ErrFormat.Error()))
			require.Zero(t, p)
			return
		}
		require.True(t, p.Token.Valid())
		require.True(t, utf8.ValidString(p.Resource))
		again, err := p.encode()
		require.NoError(t, err)
		require.Equal(t, data, again)
	})
}
