package httpfence

import (
	"encoding/hex"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func TestIdempotencyKey_Encoding(t *testing.T) {
	for _, tc := range []struct{ text, key string }{
		{`"bill 7"`, "bill 7"},
		{`bill-7`, "bill-7"},
		{`"bill-7"`, "bill-7"},
		{`"a \"quoted\" \\ one"`, `a "quoted" \ one`},
		{`"a,b;c"`, "a,b;c"},
		{`"%41"`, "%41"},
		{`%41`, "%41"},
		{`8e03978e-40d5-43dd-bc93-6894a57f9324`, "8e03978e-40d5-43dd-bc93-6894a57f9324"},
		{`:YmlsbA==:`, ":YmlsbA==:"},
		{`%"f%c3%bcr"`, "für"},
		{`%"plain"`, "plain"},
		{`%"%0a%22%25"`, "\n\"%"},
	} {
		t.Run(tc.text, func(t *testing.T) {
			key, err := parseKey(tc.text)
			require.NoError(t, err)
			require.Equal(t, tc.key, string(key))
		})
	}
	for _, text := range []string{
		``, `""`, `%""`, `"a`, `"`, `"a"b`, `"a";p=1`, `"a", "b"`, `"a\n"`, `"a\`, `"a\x"`, "\"\x7f\"", "\"ü\"",
		`%"`, `%"a`, `%"%c"`, `%"%C3"`, `%"%zz"`, `%"%`, `%"%4`, `%"a"b`, "%\"\x01\"",
		`a b`, `a,b`, `a;b`, `a"b`, `a\b`, "ü", "a\tb",
	} {
		t.Run("invalid "+text, func(t *testing.T) {
			_, err := parseKey(text)
			require.ErrorIs(t, err, token.ErrInvalid)
		})
	}
	require.Equal(t, `"plain \"\\"`, formatKey(`plain "\`))
	require.Equal(t, `%"f%c3%bcr %25%22"`, formatKey(`für %"`))
	longest := token.IdempotencyKey(strings.Repeat("\xc3", token.MaxIdempotencyKeyBytes))
	key, err := parseKey(formatKey(longest))
	require.NoError(t, err)
	require.Equal(t, longest, key)
	_, err = parseKey(formatKey(longest + "x"))
	require.ErrorIs(t, err, token.ErrInvalid)
}

// Every key must survive a round trip through the header encoding.
func FuzzIdempotencyKey(f *testing.F) {
	for _, seed := range []string{`"a"`, `a`, `%"%c3%bc"`, `"\\\""`, `"`, `%"%`, `"a";b`, "\x00"} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, text string) {
		key, err := parseKey(text)
		if err != nil {
			require.ErrorIs(t, err, token.ErrInvalid)
			require.Empty(t, key)
		} else {
			require.NotEmpty(t, key)
			if len(key) <= token.MaxIdempotencyKeyBytes {
				again, err := parseKey(formatKey(key))
				require.NoError(t, err)
				require.Equal(t, key, again)
			}
		}
		if text != "" && len(text) <= token.MaxIdempotencyKeyBytes {
			read, err := parseKey(formatKey(token.IdempotencyKey(text)))
			require.NoError(t, err)
			require.Equal(t, text, string(read))
			require.True(t, isFieldValue(formatKey(token.IdempotencyKey(text))))
		}
	})
}

// isFieldValue reports whether text is a valid header value.
func isFieldValue(text string) bool {
	for i := range len(text) {
		if !printable(text[i]) {
			return false
		}
	}
	return strings.TrimSpace(text) == text
}

func TestFingerprint(t *testing.T) {
	of := func(method, url, body string) Fingerprint {
		r, err := http.NewRequest(method, url, nil)
		require.NoError(t, err)
		return fingerprintOf(r, []byte(body))
	}
	all := []Fingerprint{
		of("POST", "/a", "b"), of("POST", "/ab", ""), of("POST", "/a?b", ""), of("POST", "/", "ab"), of("PUT", "/a", "b"),
		of("POST", "/a?", "b"), of("POST", "/a%2Fb", ""), of("POST", "/a/b", ""), of("POST", "/a?b", "c"), of("POST", "/a?bc", ""),
	}
	for i, a := range all {
		for j, b := range all[:i] {
			if i == 5 && j == 0 {
				continue // an empty query equals no query
			}
			require.NotEqual(t, a, b, "%d and %d", i, j)
		}
	}
	require.Equal(t, of("POST", "http://one/a", "b"), of("POST", "http://two/a", "b"), "the host is excluded")
	// Fingerprints are stored, so this value must not change.
	pinned := of("POST", "/documents/7?now=1", "body")
	require.Equal(t, "52396ea2", hex.EncodeToString(pinned[:4]))
}

func TestByPath_Names(t *testing.T) {
	for _, tc := range []struct{ prefix, path, want string }{
		{"/documents/", "/documents/7", "/documents/7"},
		{"/documents/", "/documents/7/", "/documents/7"},
		{"/documents/", "/documents/7/title?x=/../8", "/documents/7"},
		{"/documents/", "/documents/%37", "/documents/7"},
		{"/documents/", "/documents/a%20b", "/documents/a b"},
		{"/documents/", "/documents/%c3%bc", "/documents/ü"},
		{"/documents/", "/documents/A", "/documents/A"}, // case-sensitive
		{"/documents/", "/documents/a", "/documents/a"},
		{"/documents/", "/documents/7.", "/documents/7."},
		{"/documents/", "/documents/...", "/documents/..."},
		{"/a/b/", "/a/b/c/d", "/a/b/c"},
		{"/", "/documents/7", "/documents"},
	} {
		t.Run(tc.path, func(t *testing.T) {
			resource, err := ByPath(tc.prefix)
			require.NoError(t, err)
			got, err := resource(httptest.NewRequest("POST", tc.path, nil))
			require.NoError(t, err)
			require.Equal(t, tc.want, got)
		})
	}
}

func TestByPath_RejectsAmbiguousPaths(t *testing.T) {
	resource, err := ByPath("/documents/")
	require.NoError(t, err)
	for _, path := range []string{
		"/documents/", "/documents", "/", "/accounts/7", "/documentsx/7", "/Documents/7",
		"//documents/7", "/documents//7", "/documents/7//title", "/documents/7//",
		"/./documents/7", "/documents/./7", "/documents/../documents/7", "/documents/8/../7",
		"/documents/..", "/documents/7/.", "/documents/7/..",
		"/documents/%2e%2e/7", "/documents/%2e/7", "/documents%2f7", "/documents/8%2f..%2f7", "/documents/8%2F..%2F7",
		"/documents/7%5ctitle", `/documents/7\title`, "/documents/7;v=1", "/documents/7%3bv=1",
		"/documents/%2537", "/documents/7%00", "/documents/7%0a",
		"/documents/%ff", "/documents/7%c2%85",
	} {
		t.Run(path, func(t *testing.T) {
			r := httptest.NewRequest("POST", "/", nil)
			r.URL, err = url.ParseRequestURI(path)
			require.NoError(t, err)
			name, err := resource(r)
			require.ErrorIs(t, err, token.ErrInvalid, "%s", name)
		})
	}
	for _, prefix := range []string{"", "documents/", "/documents", "/a//b/", "/../", "/a;b/", "/%2f/", "//", "/a//"} {
		_, err := ByPath(prefix)
		require.ErrorIs(t, err, token.ErrInvalid, "prefix %q", prefix)
	}
}

// An accepted path must name the same resource after cleaning and a second
// decoding.
func FuzzByPath(f *testing.F) {
	for _, seed := range []string{
		"/documents/7", "/documents/8/../7", "/documents/%2e%2e/7", "/documents/7%2f", "/documents//7", "/documents/%2537",
	} {
		f.Add(seed)
	}
	resource, err := ByPath("/documents/")
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, path string) {
		parsed, err := url.ParseRequestURI(path)
		if err != nil {
			return
		}
		r := httptest.NewRequest("POST", "/", nil)
		r.URL = parsed
		name, err := resource(r)
		if err != nil {
			require.ErrorIs(t, err, token.ErrInvalid)
			return
		}
		cleaned := parsed.JoinPath() // JoinPath cleans the path
		again, err := url.PathUnescape(cleaned.Path)
		require.NoError(t, err)
		r.URL = &url.URL{Path: again}
		other, err := resource(r)
		require.NoError(t, err)
		require.Equal(t, name, other)
	})
}
