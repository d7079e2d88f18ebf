package main

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.UseMemoryTempDir()
	m.Run()
}

func TestObserved(t *testing.T) {
	var logged testutil.Buffer
	mux := http.NewServeMux()
	done := make(chan error, 1)
	go func() { done <- run(t.Context(), mux, slog.New(slog.NewTextHandler(&logged, nil)), 0) }()
	t.Cleanup(func() { require.NoError(t, <-done) })

	waitFor := func(target, pattern string) {
		t.Helper()
		re := regexp.MustCompile(pattern)
		require.Eventually(t, func() bool {
			w := httptest.NewRecorder()
			mux.ServeHTTP(w, httptest.NewRequest(http.MethodGet, target, nil))
			return w.Code == http.StatusOK && re.Match(w.Body.Bytes())
		}, time.Minute, 100*time.Millisecond, "%s does not match %s", target, pattern)
	}
	waitFor("/metrics", `palisade_stale_writes_total\{.*\} [1-9]`)
	for id := 1; id <= 3; id++ {
		waitFor(fmt.Sprintf("/node/%d/", id), "report/daily")
	}
	require.Eventually(t, func() bool { return strings.Contains(logged.String(), "nightly/close") },
		time.Minute, 100*time.Millisecond, "lost lease was not logged")
}
