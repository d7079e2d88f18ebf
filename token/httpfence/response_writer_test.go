package httpfence_test

import (
	"context"
	"io"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token/httpfence"
)

func TestResponseWriter_CanFlushButNotHijack(t *testing.T) {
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
