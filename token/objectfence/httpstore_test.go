package objectfence

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestNewHTTPStore_InvalidArguments(t *testing.T) {
	_, err := NewHTTPStore(nil, "http://example.com")
	require.ErrorIs(t, err, token.ErrInvalid)
	for _, base := range []string{
		"", "example.com", "ftp://example.com", "http://", "http://x?q=1", "http://x#f", "http://a b", "%",
	} {
		_, err := NewHTTPStore(http.DefaultClient, base)
		require.ErrorIs(t, err, token.ErrInvalid, base)
	}
	_, err = NewHTTPStore(http.DefaultClient, "ftp://user:secret@example.com")
	require.NotContains(t, err.Error(), "secret")
}

func TestHTTPStore_RequestHeaders(t *testing.T) {
	ctx := context.Background()
	server, store := newServer(t)
	var got []string
	server.setFault(func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
		line := r.Method + " " + r.URL.Path
		for _, header := range []string{"If-Match", "If-None-Match", "Accept-Encoding", "Cache-Control"} {
			line += fmt.Sprintf(" %s=%s", header, r.Header.Get(header))
		}
		got = append(got, line)
		serve(w, r)
	})
	etag, err := store.PutIf(ctx, "a", []byte("first"), Absent)
	require.NoError(t, err)
	require.Equal(t, ETag(`"put-1"`), etag)
	_, err = store.PutIf(ctx, "a", nil, etag)
	require.NoError(t, err)
	_, err = store.Get(ctx, "a")
	require.NoError(t, err)
	require.Equal(t, []string{
		`PUT /bucket/a If-Match= If-None-Match=* Accept-Encoding=identity Cache-Control=no-cache`,
		`PUT /bucket/a If-Match="put-1" If-None-Match= Accept-Encoding=identity Cache-Control=no-cache`,
		`GET /bucket/a If-Match= If-None-Match= Accept-Encoding=identity Cache-Control=no-cache`,
	}, got)
}

func status(code int) func(http.ResponseWriter, *http.Request, http.HandlerFunc) {
	return func(w http.ResponseWriter, _ *http.Request, _ http.HandlerFunc) { w.WriteHeader(code) }
}

func TestHTTPStore_PutStatus(t *testing.T) {
	ctx := context.Background()
	server, store := newServer(t)
	for code, want := range map[int]error{
		412: ErrPreconditionFailed, 409: ErrPreconditionFailed, 400: ErrRejected, 403: ErrRejected, 413: ErrRejected, 429: ErrRejected,
	} {
		for _, match := range []ETag{Absent, `"x"`} {
			server.setFault(status(code))
			_, err := store.PutIf(ctx, "a", []byte("x"), match)
			require.ErrorIs(t, err, want, code)
		}
	}
	server.setFault(status(404))
	_, err := store.PutIf(ctx, "a", []byte("x"), `"x"`)
	require.ErrorIs(t, err, ErrPreconditionFailed)
	_, err = store.PutIf(ctx, "a", []byte("x"), Absent)
	require.ErrorIs(t, err, ErrRejected)
	for _, code := range []int{202, 205, 301, 302, 307, 308, 408, 500, 503} {
		server.setFault(status(code))
		_, err := store.PutIf(ctx, "a", []byte("x"), Absent)
		var statusErr *StatusError
		require.ErrorAs(t, err, &statusErr, code)
		require.Equal(t, StatusError{Method: "PUT", Name: "a", Status: code}, *statusErr)
		for _, definite := range []error{ErrPreconditionFailed, ErrRejected, ErrNotFound} {
			require.NotErrorIs(t, err, definite, "status %d is ambiguous", code)
		}
	}
	for _, code := range []int{200, 201, 204} {
		server.setFault(status(code))
		etag, err := store.PutIf(ctx, "a", []byte("x"), Absent)
		require.NoError(t, err, code)
		require.Equal(t, Absent, etag)
	}
}

func TestHTTPStore_GetStatus(t *testing.T) {
	ctx := context.Background()
	server, store := newServer(t)
	server.setFault(status(404))
	_, err := store.Get(ctx, "a")
	require.ErrorIs(t, err, ErrNotFound)
	for _, code := range []int{204, 206, 301, 304, 403, 410, 500} {
		server.setFault(status(code))
		_, err := store.Get(ctx, "a")
		var statusErr *StatusError
		require.ErrorAs(t, err, &statusErr, code)
		require.NotErrorIs(t, err, ErrNotFound, code)
	}
}

func TestHTTPStore_IgnoresRedirects(t *testing.T) {
	server, store := newServer(t)
	for _, code := range []int{301, 302, 303, 307, 308} {
		requests := 0
		server.setFault(func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
			requests++
			http.Redirect(w, r, "/bucket/b", code)
		})
		_, err := store.PutIf(context.Background(), "a", []byte("x"), Absent)
		require.ErrorContains(t, err, fmt.Sprint("status ", code))
		_, err = store.Get(context.Background(), "a")
		require.ErrorContains(t, err, fmt.Sprint("status ", code))
		require.Equal(t, 2, requests)
	}
}

func TestNewHTTPStore_DoesNotModifyClient(t *testing.T) {
	client := &http.Client{}
	_, err := NewHTTPStore(client, "http://example.com")
	require.NoError(t, err)
	require.Nil(t, client.CheckRedirect)
}

func TestHTTPStore_RequiresStrongETag(t *testing.T) {
	ctx := context.Background()
	server, store := newServer(t)
	for etag, wantErr := range map[string]string{
		`W/"x"`: "is weak", "": "header missing", "x": "not quoted", `"`: "not quoted", `"a"b"`: "contains",
		`"` + strings.Repeat("x", 1024) + `"`: "longer than 1024 bytes", `"a b"`: "contains",
	} {
		server.setFault(func(w http.ResponseWriter, r *http.Request, _ http.HandlerFunc) {
			w.Header()["Etag"] = []string{etag}
			_, _ = io.WriteString(w, "body")
		})
		_, err := store.Get(ctx, "a")
		require.ErrorIs(t, err, ErrETag, etag)
		require.ErrorContains(t, err, wantErr)
		put, err := store.PutIf(ctx, "a", []byte("x"), Absent)
		require.NoError(t, err)
		require.Equal(t, Absent, put)
	}
	server.setFault(func(w http.ResponseWriter, r *http.Request, _ http.HandlerFunc) {
		w.Header()["Etag"] = []string{`"a"`, `"b"`}
	})
	_, err := store.Get(ctx, "a")
	require.ErrorIs(t, err, ErrETag)
	require.ErrorContains(t, err, "2 ETag headers")

	server.setFault(func(http.ResponseWriter, *http.Request, http.HandlerFunc) { t.Error("unexpected request") })
	for _, match := range []ETag{`W/"x"`, "x", `"a", "b"`, "*", "\"a\"\r\nX: y"} {
		_, err := store.PutIf(ctx, "a", []byte("x"), match)
		require.ErrorIs(t, err, token.ErrInvalid, match)
	}
}

func TestHTTPStore_TruncatedResponse(t *testing.T) {
	ctx := context.Background()
	server, store := newServer(t)
	_, err := store.PutIf(ctx, "a", []byte("body"), Absent)
	require.NoError(t, err)
	const head = "HTTP/1.1 200 OK\r\nETag: \"x\"\r\n"
	for name, text := range map[string]string{
		"empty":          "",
		"in header":      "HTTP/1.1 200 OK\r\nETag",
		"in body":        head + "Content-Length: 10\r\n\r\nshort",
		"in chunk":       head + "Transfer-Encoding: chunked\r\n\r\n5\r\nsho",
		"between chunks": head + "Transfer-Encoding: chunked\r\n\r\n5\r\nshort\r\n",
		"unknown length": "HTTP/1.0 200 OK\r\nETag: \"x\"\r\n\r\nshort",
	} {
		t.Run(name, func(t *testing.T) {
			server.setFault(func(w http.ResponseWriter, r *http.Request, _ http.HandlerFunc) { closeAfter(w, text) })
			object, err := store.Get(ctx, "a")
			require.Error(t, err)
			require.NotErrorIs(t, err, ErrNotFound)
			require.Zero(t, object)
		})
	}
}

func TestHTTPStore_SizeLimit(t *testing.T) {
	testutil.Integration(t)
	ctx := context.Background()
	server, store := newServer(t)
	server.setFault(func(w http.ResponseWriter, r *http.Request, _ http.HandlerFunc) {
		w.Header().Set("ETag", `"x"`)
		chunk := make([]byte, 1<<20)
		for {
			if _, err := w.Write(chunk); err != nil {
				return
			}
		}
	})
	_, err := store.Get(ctx, "a")
	require.ErrorIs(t, err, ErrTooLarge)
	server.setFault(func(http.ResponseWriter, *http.Request, http.HandlerFunc) { t.Error("unexpected request") })
	_, err = store.PutIf(ctx, "a", make([]byte, MaxObjectBytes+1), Absent)
	require.ErrorIs(t, err, ErrTooLarge)
}

func TestHTTPStore_Cancel(t *testing.T) {
	server, store := newServer(t)
	arrived := make(chan struct{})
	server.setFault(func(w http.ResponseWriter, r *http.Request, _ http.HandlerFunc) {
		_, _ = io.Copy(io.Discard, r.Body)
		arrived <- struct{}{}
		<-r.Context().Done()
	})
	for _, do := range []func(ctx context.Context) error{
		func(ctx context.Context) error { _, err := store.Get(ctx, "a"); return err },
		func(ctx context.Context) error { _, err := store.PutIf(ctx, "a", []byte("x"), Absent); return err },
	} {
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error)
		go func() { done <- do(ctx) }()
		<-arrived
		cancel()
		require.ErrorIs(t, <-done, context.Canceled)
	}
}

// An automatic retry would turn a successful PUT into ErrPreconditionFailed.
func TestHTTPStore_DoesNotRetryPut(t *testing.T) {
	server, store := newServer(t)
	_, err := store.PutIf(context.Background(), "b", nil, Absent) // open a reusable connection
	require.NoError(t, err)
	for _, body := range [][]byte{nil, []byte("x")} {
		var requests atomic.Int64
		server.setFault(func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
			requests.Add(1)
			closeAfter(w, "")
		})
		_, err := store.PutIf(context.Background(), "a", body, Absent)
		require.Error(t, err)
		require.NotErrorIs(t, err, ErrPreconditionFailed)
		require.EqualValues(t, 1, requests.Load())
	}
}

func TestProbe(t *testing.T) {
	ctx := context.Background()
	t.Run("correct server", func(t *testing.T) {
		server, store := newServer(t)
		for range 3 {
			require.NoError(t, Probe(ctx, store))
		}
		require.Len(t, server.objects, 1)
		require.Contains(t, server.objects, string(ProbeName))
		require.NoError(t, Probe(ctx, openFiles(t, t.TempDir())))
	})
	for _, header := range []string{"If-Match", "If-None-Match"} {
		t.Run("ignores "+header, func(t *testing.T) {
			server, store := newServer(t)
			server.ignores = []string{header}
			for range 2 {
				require.ErrorIs(t, Probe(ctx, store), ErrNoConditionalWrites)
			}
		})
	}
	t.Run("constant ETag", func(t *testing.T) {
		server, store := newServer(t)
		server.setFault(func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
			recorder := httptest.NewRecorder()
			serve(recorder, r)
			if r.Header.Get("If-Match") == `"name"` {
				recorder.Code = 200
			}
			w.Header().Set("ETag", `"name"`)
			w.WriteHeader(recorder.Code)
			_, _ = w.Write(recorder.Body.Bytes())
		})
		require.ErrorIs(t, Probe(ctx, store), ErrNoConditionalWrites)
	})
	t.Run("other errors", func(t *testing.T) {
		for _, code := range []int{403, 500} {
			server, store := newServer(t)
			server.setFault(status(code))
			err := Probe(ctx, store)
			var statusErr *StatusError
			require.ErrorAs(t, err, &statusErr)
			require.NotErrorIs(t, err, ErrNoConditionalWrites)
			server.setFault(func(w http.ResponseWriter, r *http.Request, serve http.HandlerFunc) {
				if r.Header.Get("If-Match") != "" {
					w.WriteHeader(code)
					return
				}
				serve(w, r)
			})
			err = Probe(ctx, store)
			require.ErrorAs(t, err, &statusErr)
			require.NotErrorIs(t, err, ErrNoConditionalWrites)
		}
	})
	t.Run("concurrent", func(t *testing.T) {
		_, store := newServer(t)
		done := make(chan error)
		for range 8 {
			go func() { done <- Probe(ctx, store) }()
		}
		var all error
		for range 8 {
			all = errors.Join(all, <-done)
		}
		require.NoError(t, all)
	})
}
