package httpfence

import (
	"net/http/httptest"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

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

func TestByPath_CopiesPrefix(t *testing.T) {
	var reused testutil.ReusedStrings
	resourceOf, err := ByPath(reused.New("/documents/"))
	require.NoError(t, err)
	reused.Overwrite()
	resource, err := resourceOf(httptest.NewRequest("PUT", "/documents/7", nil))
	require.NoError(t, err)
	require.Equal(t, "/documents/7", resource)
}
