package httpfence

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
)

func responseOf(h http.Handler) *http.Response {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest("POST", "/", nil))
	return w.Result()
}

// pinned lists the problem types of the wire format, which must not change.
var pinned = []struct {
	name   string
	status int
	is     []error
	retry  bool
}{
	{"invalid-request", 400, []error{token.ErrInvalid}, false},
	{"missing-token", 428, []error{token.ErrInvalid}, false},
	{"stale-token", 412, []error{token.ErrStale}, false},
	{"rejected-token", 400, []error{token.ErrInvalid}, false},
	{"body-too-large", 413, []error{token.ErrInvalid}, false},
	{"body-too-slow", 408, []error{ErrUnavailable}, false},
	{"busy", 503, []error{ErrUnavailable}, true},
	{"store-unavailable", 503, []error{ErrUnavailable}, true},
}

func TestProblem_RoundTrip(t *testing.T) {
	require.Len(t, pinned, len(kinds))
	sentinels := []error{
		token.ErrInvalid, token.ErrStale, token.ErrUnknownOutcome, token.ErrExhausted,
		ErrUnavailable, ErrNoGuard,
	}
	page, err := os.ReadFile("../../docs/fencing/http.md")
	require.NoError(t, err)
	for i, want := range pinned {
		t.Run(want.name, func(t *testing.T) {
			sent := kinds[i].problem("because of %d", 7)
			if want.name == "stale-token" {
				sent = staleProblem(&token.StaleError{Resource: "r", Given: 33, Highest: 1<<52 + 1})
			}
			sent.Resource = "r"
			resp := responseOf(sent)
			require.Equal(t, want.status, resp.StatusCode)
			require.Equal(t, "application/problem+json", resp.Header.Get("Content-Type"))
			require.Equal(t, want.retry, resp.Header.Get("Retry-After") == "1")

			var got *Problem
			require.ErrorAs(t, Error(resp), &got)
			require.Equal(t, sent, got)
			require.Equal(t, "https://github.com/palisade-go/palisade/blob/main/docs/fencing/http.md#"+want.name, got.Type)
			for _, sentinel := range sentinels {
				wanted := false
				for _, is := range want.is {
					wanted = wanted || errors.Is(is, sentinel)
				}
				require.Equal(t, wanted, errors.Is(got, sentinel), "%v", sentinel)
			}
			require.Contains(t, got.Error(), got.Detail)
			require.Contains(t, string(page), "\n### "+want.name+"\n", "the type URI must resolve to a heading")
		})
	}
}

func TestProblem_StaleJSON(t *testing.T) {
	p := staleProblem(&token.StaleError{Resource: "r", Given: 1<<52 + 1, Highest: 1<<52 + 3})
	var fields map[string]any
	require.NoError(t, json.NewDecoder(responseOf(p).Body).Decode(&fields))
	require.Equal(t, map[string]any{
		"type": ProblemBase + "stale-token", "title": "Stale fencing token", "status": 412.0,
		"detail":   `token: stale: resource "r" rejected token 4503599627370497: highest accepted is 4503599627370499 (if the lease is still held, acquire it again; if this repeats, check that only one lock key protects the resource, exclusively; see docs/guides/fencing.md)`,
		"resource": "r", "given": "4503599627370497", "highest": "4503599627370499",
	}, fields)
}

type trackedBody struct {
	io.Reader
	closed bool
}

func (b *trackedBody) Close() error {
	b.closed = true
	return nil
}

func response(status int, media, text string) (*http.Response, *trackedBody) {
	body := &trackedBody{Reader: strings.NewReader(text)}
	return &http.Response{StatusCode: status, Header: http.Header{"Content-Type": {media}}, Body: body}, body
}

func TestError_IgnoresOtherResponses(t *testing.T) {
	foreign := `{"type":"https://example.org/problems/out-of-credit","title":"You do not have enough credit."}`
	for _, tc := range []struct {
		name        string
		status      int
		media, text string
	}{
		{"success", 200, "text/plain", "text"},
		{"failure", 500, "text/plain", "text"},
		{"no media type", 500, "", "text"},
		{"foreign problem", 403, "application/problem+json; charset=utf-8", foreign},
		{"problem without type", 403, "application/problem+json", `{}`},
		{"problem with status 200", 200, "application/problem+json", `{"type":"` + ProblemBase + `stale-token"}`},
	} {
		t.Run(tc.name, func(t *testing.T) {
			resp, body := response(tc.status, tc.media, tc.text)
			require.NoError(t, Error(resp))
			require.False(t, body.closed)
			read, err := io.ReadAll(resp.Body)
			require.NoError(t, err)
			require.Equal(t, tc.text, string(read))
			require.NoError(t, resp.Body.Close())
			require.True(t, body.closed)
		})
	}
}

func TestError_MalformedProblem(t *testing.T) {
	document := func(rest string) string { return `{"type":"` + ProblemBase + rest }
	for name, text := range map[string]string{
		"not JSON":          "<html>",
		"truncated":         document(`stale-token","given":"3`),
		"unknown type":      document(`other"}`),
		"missing tokens":    document(`stale-token"}`),
		"token at fence":    document(`stale-token","given":"8","highest":"8"}`),
		"token above fence": document(`stale-token","given":"9","highest":"8"}`),
		"invalid token":     document(`stale-token","given":"9","highest":"18446744073709551615"}`),
		"too long":          document(`busy","detail":"`) + strings.Repeat("x", 64<<10) + `"}`,
	} {
		t.Run(name, func(t *testing.T) {
			resp, body := response(412, "application/problem+json", text)
			err := Error(resp)
			require.ErrorIs(t, err, token.ErrUnknownOutcome)
			require.NotErrorIs(t, err, token.ErrStale)
			require.True(t, body.closed)
		})
	}
	resp, body := response(412, "application/problem+json", "")
	body.Reader = io.MultiReader(strings.NewReader(document(`busy"`)), iotest.ErrReader(io.ErrUnexpectedEOF))
	require.ErrorIs(t, Error(resp), io.ErrUnexpectedEOF)
}

func TestTokenOf(t *testing.T) {
	resp, _ := response(200, "", "")
	_, err := TokenOf(resp)
	require.ErrorIs(t, err, ErrNoGuard)
	resp.Header.Set(TokenHeader, "x")
	_, err = TokenOf(resp)
	require.ErrorIs(t, err, ErrNoGuard)
	resp.Header.Set(TokenHeader, "7")
	accepted, err := TokenOf(resp)
	require.NoError(t, err)
	require.Equal(t, token.Token(7), accepted)
}

// A decoded problem must be consistent with its type.
func FuzzProblem(f *testing.F) {
	for _, k := range kinds {
		f.Add([]byte(`{"type":"` + ProblemBase + k.name + `","status":1,"given":"1","highest":"2"}`))
	}
	f.Add([]byte(`{"type":"about:blank"}`))
	f.Add([]byte(`{"type":7}`))
	f.Fuzz(func(t *testing.T, document []byte) {
		p, foreign, err := decodeProblem(document)
		if err != nil || foreign {
			require.Nil(t, p)
			return
		}
		require.Equal(t, ProblemBase+p.kind.name, p.Type)
		require.NotNil(t, p.Unwrap())
		if stale, ok := errors.AsType[*token.StaleError](p); ok {
			require.True(t, stale.Given.Valid() && stale.Highest.Valid())
		}
		_ = p.Error()
	})
}
