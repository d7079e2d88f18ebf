package main

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
)

func TestBackend_LockOutlivesReplica(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, err := openStates(t.Context(), filepath.Join(t.TempDir(), "states.db"))
		require.NoError(t, err)
		defer store.db.Close()
		cluster := locktest.New(t, 1)
		first := cluster.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "tofu" })
		b := &backend{first.Coordinator(), store, time.Minute}
		send := func(method, url, body string, want int) string {
			t.Helper()
			w := httptest.NewRecorder()
			b.ServeHTTP(w, httptest.NewRequest(method, url, strings.NewReader(body)))
			require.Equal(t, want, w.Code, w.Body.String())
			return w.Body.String()
		}
		const alice, bob = `{"ID":"a"}`, `{"ID":"b"}`
		send("LOCK", "/s", alice, http.StatusOK)
		require.Empty(t, send("GET", "/s", "", http.StatusOK))
		first.Kill()
		b.locks = cluster.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "tofu" }).Coordinator()
		time.Sleep(b.hold - time.Second)
		require.JSONEq(t, alice, send("LOCK", "/s", bob, http.StatusLocked))
		send("UNLOCK", "/s", bob, http.StatusLocked)
		send("LOCK", "/s", alice, http.StatusOK) // a retry
		send("POST", "/s?ID=a", "first", http.StatusOK)

		// Bob forces an unlock during Alice's next write.
		body, upload := io.Pipe()
		written := make(chan error, 1)
		go func() { written <- b.write(t.Context(), "tofu/s", "a", body) }()
		_, err = io.WriteString(upload, "stale")
		require.NoError(t, err)
		send("UNLOCK", "/s", alice, http.StatusOK)
		send("UNLOCK", "/s", alice, http.StatusOK) // a retry
		send("LOCK", "/s", bob, http.StatusOK)
		require.NoError(t, upload.Close())
		require.ErrorContains(t, <-written, "stale")

		time.Sleep(2 * b.hold)
		send("POST", "/s?ID=b", "expired", http.StatusConflict)
		require.Equal(t, "first", send("GET", "/s", "", http.StatusOK))
	})
}
