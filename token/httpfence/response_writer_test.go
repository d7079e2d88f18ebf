package httpfence_test

import (
	"context"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

// twice sends the same operation twice and returns the response and its replay.
func twice(t *testing.T, cfg httpfence.Config, handler http.HandlerFunc) (first, again reply) {
	t.Helper()
	s := serve(t, cfg, handler)
	return s.do(call{token: 5, key: "a"}), s.do(call{token: 6, key: "a"})
}

func TestReplay_MatchesOriginal(t *testing.T) {
	for _, tc := range []struct {
		name    string
		handler http.HandlerFunc
		status  int
		body    string
	}{
		{"empty", func(http.ResponseWriter, *http.Request) {}, 200, ""},
		{"multiple writes", func(w http.ResponseWriter, _ *http.Request) {
			for range 100 {
				_, _ = io.WriteString(w, "piece ")
			}
		}, 200, strings.Repeat("piece ", 100)},
		{"status and headers", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Location", "/documents/8")
			w.Header().Add("Link", "<a>")
			w.Header().Add("Link", "<b>")
			w.Header().Set("Etag", `"e"`)
			w.WriteHeader(http.StatusCreated)
			w.WriteHeader(http.StatusTeapot) // too late
			w.Header().Set("Late", "1")      // too late
			_, _ = io.WriteString(w, "made")
		}, 201, "made"},
		{"error", func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no", 500) }, 500, "no\n"},
		{"no content", func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusNoContent)
			if _, err := io.WriteString(w, "x"); err != http.ErrBodyNotAllowed {
				panic(err)
			}
		}, 204, ""},
		{"wrong Content-Length", func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Length", "1")
			_, _ = io.WriteString(w, "more than one")
		}, 200, "more than one"},
		{"informational status", func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(http.StatusEarlyHints)
			w.WriteHeader(http.StatusAccepted)
		}, 202, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			first, again := twice(t, httpfence.Config{}, tc.handler)
			require.Equal(t, tc.status, first.status)
			require.Equal(t, tc.body, first.body)
			require.Equal(t, first.status, again.status)
			require.Equal(t, first.body, again.body)
			require.Equal(t, "true", again.header.Get(httpfence.ReplayedHeader))
			again.header.Del(httpfence.ReplayedHeader)
			for _, h := range []http.Header{first.header, again.header} {
				h.Del("Date")
				require.Empty(t, h.Values("Late"))
			}
			require.Equal(t, first.header, again.header)
		})
	}
}

func TestReplay_KeepsTrailersAndDropsCookies(t *testing.T) {
	first, again := twice(t, httpfence.Config{}, func(w http.ResponseWriter, _ *http.Request) {
		http.SetCookie(w, &http.Cookie{Name: "session", Value: "secret"})
		w.Header().Set("Trailer", "Digest")
		w.Header().Set("Connection", "X-Hop")
		w.Header().Set("X-Hop", "of this connection")
		w.Header().Set("Kept", "1")
		_, _ = io.WriteString(w, "body")
		w.Header().Set("Digest", "sum")
		w.Header().Set(http.TrailerPrefix+"Unannounced", "too")
	})
	want := http.Header{"Digest": {"sum"}, "Unannounced": {"too"}}
	require.Equal(t, want, first.trailer)
	require.Equal(t, want, again.trailer)
	require.Equal(t, "body", again.body)
	require.Equal(t, "1", again.header.Get("Kept"))
	require.Equal(t, "session=secret", first.header.Get("Set-Cookie"))
	require.Empty(t, again.header.Get("Set-Cookie"))
	require.Empty(t, again.header.Get("X-Hop"))
}

func TestReplay_OversizedResponse(t *testing.T) {
	long := strings.Repeat("x", 101)
	handler := func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("trailer") {
			w.Header().Set("Trailer", "Digest")
		}
		w.Header().Set("N", "2")
		w.WriteHeader(http.StatusCreated)
		size, _ := strconv.Atoi(r.URL.Query().Get("size"))
		for i := range size { // cross the limit partway through the body
			_, _ = io.WriteString(w, long[i:i+1])
		}
		w.Header().Set("Digest", "sum")
	}
	s := serve(t, httpfence.Config{MaxResponseBytes: 100}, handler)
	for _, tc := range []struct {
		name, path string
		stored     bool
	}{
		{"at-limit", "/documents/7?size=98", true}, // plus two header bytes
		{"headers-count", "/documents/7?size=99", false},
		{"trailers-count", "/documents/7?size=90&trailer", false},
		{"streamed", "/documents/7?size=101", false},
		{"streamed-with-trailer", "/documents/7?size=101&trailer", false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := call{token: 5, key: tc.name, path: tc.path}
			first := s.do(c)
			require.Equal(t, 201, first.status)
			require.Equal(t, "5", first.header.Get(httpfence.TokenHeader))
			require.Contains(t, tc.path, "size="+strconv.Itoa(len(first.body)))
			if strings.Contains(tc.path, "trailer") {
				require.Equal(t, "sum", first.trailer.Get("Digest"))
			}
			again := s.do(c)
			if tc.stored {
				require.Equal(t, first.body, again.body)
				return
			}
			problem := again.requireProblem(t, 409, "response-not-stored")
			require.Equal(t, 201, problem.Original)
			require.Equal(t, httpfence.OutcomeApplied, problem.Outcome)
			require.Equal(t, "/documents/7", problem.Resource)
			require.ErrorIs(t, problem, httpfence.ErrResponseNotStored)
			require.NotErrorIs(t, problem, token.ErrUnknownOutcome)
		})
	}
}

func TestResponseWriter_BufferedCannotFlushOrHijack(t *testing.T) {
	first, _ := twice(t, httpfence.Config{}, func(w http.ResponseWriter, _ *http.Request) {
		_, flushes := w.(http.Flusher)
		_, hijacks := w.(http.Hijacker)
		_, unwraps := w.(interface{ Unwrap() http.ResponseWriter })
		if flushes || hijacks || unwraps || http.NewResponseController(w).Flush() == nil {
			w.WriteHeader(http.StatusTeapot)
		}
	})
	require.Equal(t, 200, first.status)
}

func TestResponseWriter_StreamingCanFlushButNotHijack(t *testing.T) {
	release := make(chan struct{})
	s := serve(t, httpfence.Config{}, func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Query().Get("mode") {
		case "nothing":
			return
		case "forbidden":
			if _, _, err := http.NewResponseController(w).Hijack(); err == nil {
				panic("hijacked")
			}
			w.Header().Del(httpfence.TokenHeader)
			w.WriteHeader(http.StatusForbidden)
			return
		}
		w.(http.Flusher).Flush()
		<-release
		_, _ = io.WriteString(w, "end")
	})
	resp, err := s.server.Client().Do(call{token: 5}.request(context.Background(), s.server.URL))
	require.NoError(t, err)
	require.Equal(t, "5", resp.Header.Get(httpfence.TokenHeader))
	close(release)
	r, err := read(resp)
	require.NoError(t, err)
	require.Equal(t, "end", r.body)
	require.Equal(t, "5", s.do(call{token: 5, path: "/documents/7?mode=nothing"}).header.Get(httpfence.TokenHeader))
	r = s.do(call{token: 5, path: "/documents/7?mode=forbidden"})
	require.Equal(t, 403, r.status)
	require.Equal(t, "5", r.header.Get(httpfence.TokenHeader))
}
