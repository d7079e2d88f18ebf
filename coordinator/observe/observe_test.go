package observe_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/coordinator/observe"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestMain(m *testing.M) { harness.Main(m) }

var localDashboard = observe.Options{Dashboard: dashboard.Options{Authorize: dashboard.LocalOnly}}

func get(h http.Handler, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, testutil.LocalRequest(path))
	return w
}

func body(h http.Handler, path string) string { return get(h, path).Body.String() }

// probes holds the status codes of a handler's probes.
type probes struct{ live, ready int }

var (
	ready    = probes{http.StatusOK, http.StatusOK}
	notReady = probes{http.StatusOK, http.StatusServiceUnavailable}
)

func probe(h http.Handler) probes {
	return probes{get(h, "/livez").Code, get(h, "/readyz").Code}
}

// newMember starts a cluster of one member with the given observers.
func newMember(t *testing.T, observers []coordinator.Observer) *locktest.Cluster {
	return locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) { cfg.Observers = observers }))
}

// duringOpen is an observer whose function runs inside Open.
type duringOpen func()

func (f duringOpen) SetLogger(*slog.Logger) { f() }

func (duringOpen) Observe(coordinator.Event) {}

func TestHandler_ProbeMethods(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observers []coordinator.Observer
		h := observe.Install(&observers, observe.Options{})
		newMember(t, observers)
		serve := func(method string) *httptest.ResponseRecorder {
			response := httptest.NewRecorder()
			h.ServeHTTP(response, httptest.NewRequest(method, "/livez", nil))
			return response
		}
		for _, method := range []string{http.MethodGet, http.MethodHead} {
			response := serve(method)
			require.Equal(t, http.StatusOK, response.Code, method)
			require.Equal(t, "text/plain; charset=utf-8", response.Header().Get("Content-Type"))
			require.Equal(t, "ok\n", response.Body.String()) // a real server omits the body for HEAD
		}
		for _, method := range []string{http.MethodPost, http.MethodPut, http.MethodDelete, http.MethodOptions, "get"} {
			response := serve(method)
			require.Equal(t, http.StatusMethodNotAllowed, response.Code, method)
			require.Equal(t, "GET, HEAD", response.Header().Get("Allow"))
		}
	})
}

func TestInstall_MemberProbes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var observers []coordinator.Observer
		h := observe.Install(&observers, localDashboard)
		require.Equal(t, notReady, probe(h), "before Open")
		require.Equal(t, http.StatusOK, get(h, "/metrics").Code)
		require.Equal(t, http.StatusOK, get(h, "/dashboard/").Code)

		var opening []probes
		observers = append(observers, duringOpen(func() { opening = append(opening, probe(h)) }))
		cluster := newMember(t, observers)
		awaitReady := func() {
			t.Helper()
			require.NoError(t, cluster.Await(t.Context(), "readiness", func() bool { return probe(h) == ready }))
		}
		awaitReady()

		cluster.Node(1).Close()
		require.Equal(t, notReady, probe(h), "after Close")
		require.Contains(t, body(h, "/readyz"), coordinator.ErrClosed.Error())
		require.Contains(t, body(h, "/metrics"), "\npalisade_up 0\n")

		// The handler follows the configuration to its next Coordinator.
		cluster.Node(1).Restart()
		awaitReady()
		require.Contains(t, body(h, "/metrics"), "\npalisade_up 1\n")
		require.Equal(t, []probes{notReady, notReady}, opening)
	})
}

func TestInstall_ApplicationReadiness(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cause := errors.New("wrong password")
		var observers []coordinator.Observer
		h := observe.Install(&observers, observe.Options{Ready: func(context.Context) error { return cause }})
		cluster := newMember(t, observers)
		require.NoError(t, cluster.Await(t.Context(), "readiness", func() bool { return cluster.Node(1).Coordinator().Ready() == nil }))
		require.Equal(t, notReady, probe(h))
		require.Equal(t, "wrong password\n", body(h, "/readyz"))

		cause = nil
		require.Equal(t, ready, probe(h))
		cluster.Node(1).Close()
		require.Equal(t, notReady, probe(h), "both conditions must hold")
	})
}

func TestInstall_FailedOpen(t *testing.T) {
	cfg := member.Config{Dir: "observe_test.go", Size: 1} // not a directory
	h := observe.Install(&cfg.Observers, observe.Options{})
	_, err := member.Open(t.Context(), cfg)
	require.Error(t, err)
	require.Equal(t, notReady, probe(h))
}

func TestInstall_MemberAndClientInOneProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// Both configurations begin as copies of one, with room for more observers.
		memberObservers := make([]coordinator.Observer, 0, 10)
		clientObservers := memberObservers
		memberHandler := observe.Install(&memberObservers, localDashboard)
		clientHandler := observe.Install(&clientObservers, localDashboard)

		cluster := newMember(t, memberObservers)
		cluster.Node(1).Close()
		client := cluster.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Observers = clientObservers }).Coordinator()
		require.Equal(t, notReady, probe(clientHandler))
		require.Contains(t, body(clientHandler, "/readyz"), "not connected to any member")

		cluster.Node(1).Restart()
		lease, err := client.Acquire(t.Context(), "report/42")
		require.NoError(t, err)
		defer lease.Release(t.Context())
		time.Sleep(time.Second) // observers are asynchronous
		require.Equal(t, ready, probe(clientHandler))

		const acquires = "\npalisade_acquire_duration_seconds_count{result=\"acquired\"} "
		require.Contains(t, body(clientHandler, "/metrics"), acquires+"1\n")
		require.Contains(t, body(memberHandler, "/metrics"), acquires+"0\n")
		require.Contains(t, body(clientHandler, "/metrics"), "\npalisade_is_client 1\n")
		require.Contains(t, body(memberHandler, "/metrics"), "\npalisade_is_client 0\n")
		require.Contains(t, body(memberHandler, "/metrics"), "\ngo_goroutines ")
		require.Contains(t, body(memberHandler, "/dashboard/"), "report/42")
		require.Contains(t, body(clientHandler, "/dashboard/json/find?prefix=report"), "report/42")
	})
}

func TestInstall_Logs(t *testing.T) {
	for _, name := range []string{"Logger", "default"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var out strings.Builder
				logger := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug}))
				if name == "default" {
					testutil.SetDefaultLogger(t, logger)
					logger = nil
				}
				var options observe.Options
				options.Logs.NormalizeKey = strings.ToUpper
				cluster := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
					observe.Install(&cfg.Observers, options)
					cfg.Logger = logger // may be set after Install
				}))
				lease, err := cluster.Node(1).Coordinator().Acquire(t.Context(), "report")
				require.NoError(t, err)
				require.NoError(t, lease.Release(t.Context()))
				cluster.Node(1).Close()
				require.Contains(t, out.String(), "key=REPORT")
			})
		})
	}
}

// newObservedMember starts a member whose NormalizeKey drops what follows a slash. It logs at level
// Debug.
func newObservedMember(t *testing.T) (c *coordinator.Coordinator, h *observe.Handler, log *testutil.Buffer) {
	log = new(testutil.Buffer)
	var options observe.Options
	options.Logs.NormalizeKey = func(key string) string {
		prefix, _, _ := strings.Cut(key, "/")
		return prefix
	}
	cluster := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
		h = observe.Install(&cfg.Observers, options)
		cfg.Logger = slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
	}))
	return cluster.Node(1).Coordinator(), h, log
}

func TestInstall_NoRecordBypassesNormalizeKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _, log := newObservedMember(t)
		ctx := t.Context()
		revoked, err := c.Acquire(ctx, "revoked/secret")
		require.NoError(t, err)
		_, err = c.Acquire(revoked.Context(), revoked.Key())
		require.ErrorIs(t, err, coordinator.ErrWouldDeadlock)
		require.NoError(t, c.Revoke(ctx, revoked.Key(), revoked.Token(), "test"))
		<-revoked.Done()
		require.ErrorIs(t, revoked.Release(ctx), coordinator.ErrRevoked)

		_, err = c.AcquireAll(ctx, []string{"leaked/secret1", "leaked/secret2"})
		require.NoError(t, err)
		for !strings.Contains(log.String(), "garbage collected") {
			runtime.GC()
			time.Sleep(time.Second)
		}
		require.NoError(t, c.Close())

		assert.Regexp(t, `"acquire failed".* key=revoked `, log.String())
		assert.Regexp(t, `"lock revoked".* key=revoked `, log.String())
		assert.Regexp(t, `garbage collected.* key=leaked `, log.String())
		assert.Regexp(t, `closing with leases.* key=leaked `, log.String())
		assert.NotContains(t, log.String(), "secret")
	})
}

func leadUntilDone(ctx context.Context, _ *coordinator.Lease) error {
	<-ctx.Done()
	return nil
}

func TestInstall_KeyLabelHidesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h *observe.Handler
		var log testutil.Buffer
		options := observe.Options{Metrics: []metrics.Option{metrics.WithKeyLabel(strings.ToUpper), nil}}
		cluster := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
			h = observe.Install(&cfg.Observers, options)
			cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
		}))
		c := cluster.Node(1).Coordinator()
		go func() { _ = election.New(c, "scheduler").Run(t.Context(), "", leadUntilDone) }()
		c.Logger().Error("failed", "key", "billing", "cause", errors.New("no such table"))
		time.Sleep(time.Second)
		require.Contains(t, body(h, "/metrics"), "\npalisade_election_leading{key=\"SCHEDULER\"} 1\n")
		require.Contains(t, log.String(), `key=billing cause="no such table"`)
	})
}

func TestInstall_ShowsTerms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, h, log := newObservedMember(t)
		requireTerms := func(started, ended int) {
			t.Helper()
			time.Sleep(time.Second)
			require.Contains(t, body(h, "/metrics"), fmt.Sprintf("palisade_election_leading{key=\"shard\"} %d\n", started-ended))
			require.Equal(t, started, strings.Count(log.String(), `INFO msg="term started" key=shard `))
			require.Equal(t, ended, strings.Count(log.String(), `INFO msg="term ended" key=shard `))
		}
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		blocker, err := c.Acquire(ctx, "shard/1")
		require.NoError(t, err)
		go func() { _ = election.New(c, "shard/1").Run(ctx, "", leadUntilDone) }()
		requireTerms(0, 0)
		require.NoError(t, blocker.Release(ctx))
		requireTerms(1, 0)

		second := election.New(c, "shard/2")
		lease, err := second.Campaign(ctx, "")
		require.NoError(t, err)
		requireTerms(2, 0)
		require.NoError(t, c.Revoke(ctx, lease.Key(), lease.Token(), "test"))
		requireTerms(2, 1)
		_, err = second.Campaign(ctx, "")
		require.NoError(t, err)
		requireTerms(3, 1)
		require.NoError(t, second.Resign(ctx))
		requireTerms(3, 2)

		stop()
		time.Sleep(time.Second)
		require.NotContains(t, body(h, "/metrics"), "palisade_election_leading")
	})
}

func TestInstall_MetricsHaveNoKeysByDefault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var h *observe.Handler
		cluster := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
			h = observe.Install(&cfg.Observers, observe.Options{})
		}))
		c := cluster.Node(1).Coordinator()
		_, err := c.Acquire(t.Context(), "sync/carol@example.com") // the process is a standby for this key
		require.NoError(t, err)
		for _, key := range []string{"sync/alice@example.com", "sync/bob@example.com", "sync/carol@example.com"} {
			go func() { _ = election.New(c, key).Run(t.Context(), "", leadUntilDone) }()
		}
		time.Sleep(time.Second)
		require.NotContains(t, body(h, "/metrics"), "example.com")
		require.Contains(t, body(h, "/metrics"), "palisade_election_leading{key=\"\"} 2\n")
	})
}

func TestInstall_LimitsElectionLabels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, h, _ := newObservedMember(t)
		for i := range 300 {
			invalidUTF8 := fmt.Sprint("\xff", i)
			go func() { _ = election.New(c, invalidUTF8).Run(t.Context(), "", leadUntilDone) }()
		}
		time.Sleep(time.Second)
		require.Equal(t, 256+1, strings.Count(body(h, "/metrics"), "palisade_election_leading{"))
		require.Contains(t, body(h, "/metrics"), `palisade_election_leading{key="(other)"} 44`)
	})
}

func TestInstall_ReportsStaleTerms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, h, log := newObservedMember(t)
		require.Contains(t, body(h, "/metrics"), "\npalisade_election_stale_terms_total 0\n")
		stale := &token.StaleError{Resource: "shard/secret", Given: 1, Highest: 2}
		results := make(chan error, 2)
		results <- stale
		results <- h.RecordStale(stale)
		close(results)
		lead := func(context.Context, *coordinator.Lease) error { return <-results }
		require.NoError(t, election.New(c, "shard/secret").Run(t.Context(), "", lead))
		time.Sleep(time.Second)

		require.Contains(t, body(h, "/metrics"), "\npalisade_election_stale_terms_total 2\n")
		require.Contains(t, body(h, "/metrics"), "\npalisade_election_failed_terms_total 0\n")
		require.Contains(t, body(h, "/metrics"), "\npalisade_stale_writes_total 1\n")
		require.Regexp(t, `WARN .*token is stale.* key=shard .*highest accepted is 2`, log.String())
		require.NotContains(t, log.String(), "secret")
	})
}

func TestInstall_ReportsFailedTerms(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, h, log := newObservedMember(t)
		require.Contains(t, body(h, "/metrics"), "\npalisade_election_failed_terms_total 0\n")
		for range 30 {
			results := make(chan error, 1)
			results <- errors.New("secret is down")
			close(results)
			lead := func(context.Context, *coordinator.Lease) error { return <-results }
			require.NoError(t, election.New(c, "shard/secret").Run(t.Context(), "", lead))
		}
		time.Sleep(time.Second)

		require.Contains(t, body(h, "/metrics"), "\npalisade_election_failed_terms_total 30\n")
		require.Contains(t, body(h, "/metrics"), "\npalisade_election_stale_terms_total 0\n")
		require.Regexp(t, `ERROR .*the leader has failed.* key=shard .*cause=`, log.String())
		require.Equal(t, 10, strings.Count(log.String(), "the leader has failed"))
		require.NotContains(t, log.String(), "secret")
	})
}

func TestInstall_Registry(t *testing.T) {
	install := func(registry prometheus.Registerer) *observe.Handler {
		return observe.Install(new([]coordinator.Observer), observe.Options{Registry: registry})
	}
	stale := &token.StaleError{Resource: "report", Given: 1, Highest: 2}

	t.Run("served with the application's metrics", func(t *testing.T) {
		registry := prometheus.NewRegistry()
		registry.MustRegister(prometheus.NewCounter(prometheus.CounterOpts{Name: "orders_total"}))
		h := install(registry)
		require.Same(t, stale, h.RecordStale(stale))
		require.Contains(t, body(h, "/metrics"), "\npalisade_stale_writes_total 1\n")
		require.Contains(t, body(h, "/metrics"), "\norders_total 0\n")
	})

	t.Run("shared with labels", func(t *testing.T) {
		registry := prometheus.NewRegistry()
		a := install(prometheus.WrapRegistererWith(prometheus.Labels{"locks": "a"}, registry))
		install(prometheus.WrapRegistererWith(prometheus.Labels{"locks": "b"}, registry))
		_ = a.RecordStale(stale)
		all := body(promhttp.HandlerFor(registry, promhttp.HandlerOpts{}), "/")
		require.Contains(t, all, "\npalisade_stale_writes_total{locks=\"a\"} 1\n")
		require.Contains(t, all, "\npalisade_stale_writes_total{locks=\"b\"} 0\n")
		require.Contains(t, body(a, "/metrics"), "\npalisade_stale_writes_total 1\n")
	})

	t.Run("shared without labels", func(t *testing.T) {
		var out strings.Builder
		testutil.SetDefaultLogger(t, slog.New(slog.NewTextHandler(&out, nil)))
		registry := prometheus.NewRegistry()
		first := install(registry)
		second := install(registry)
		require.Contains(t, out.String(), "WrapRegistererWith")
		_ = second.RecordStale(stale)
		require.Contains(t, body(first, "/metrics"), "\npalisade_stale_writes_total 0\n")
		require.Contains(t, body(second, "/metrics"), "\npalisade_stale_writes_total 1\n")
	})
}

func TestInstall_NilArguments(t *testing.T) {
	var out strings.Builder
	testutil.SetDefaultLogger(t, slog.New(slog.NewTextHandler(&out, nil)))
	var registry *prometheus.Registry
	h := observe.Install(new([]coordinator.Observer), observe.Options{Registry: registry})
	require.Contains(t, body(h, "/metrics"), "\ngo_goroutines ")
	require.Empty(t, out.String())

	h = observe.Install(nil, observe.Options{})
	require.Equal(t, notReady, probe(h))
	require.Contains(t, out.String(), "&cfg.Observers")
}

// blockedWriter blocks until it is closed.
type blockedWriter chan struct{}

func (w blockedWriter) Write(p []byte) (int, error) {
	<-w
	return len(p), nil
}

// The test uses real time, because the second record waits for the handler's mutex.
func TestInstall_BlockedLogger(t *testing.T) {
	testutil.Integration(t)
	out := make(blockedWriter)
	defer close(out)
	cfg := member.Config{Dir: t.TempDir(), Size: 1, Groups: 1}
	cfg.Logger = slog.New(slog.NewTextHandler(out, &slog.HandlerOptions{Level: slog.LevelDebug}))
	h := observe.Install(&cfg.Observers, localDashboard)
	c, err := member.Open(t.Context(), cfg)
	require.NoError(t, err)
	lease, err := c.Acquire(t.Context(), "report")
	require.NoError(t, err)
	require.NoError(t, lease.Release(t.Context()))
	require.Contains(t, body(h, "/metrics"), "\npalisade_up 1\n")
	require.Equal(t, http.StatusOK, get(h, "/dashboard/").Code)
	require.NoError(t, c.Close())
	require.Equal(t, notReady, probe(h))
}

func TestHandler_Paths(t *testing.T) {
	h := observe.Install(new([]coordinator.Observer), localDashboard)
	for _, mount := range []struct{ pattern, strip string }{{"/", ""}, {"/locks/", "/locks"}, {"/locks/", "/locks/"}} {
		mux := http.NewServeMux()
		mux.Handle(mount.pattern, http.StripPrefix(mount.strip, h))
		for path, want := range map[string]int{
			"livez":               http.StatusOK,
			"readyz":              http.StatusServiceUnavailable,
			"metrics":             http.StatusOK,
			"dashboard/":          http.StatusOK,
			"dashboard/style.css": http.StatusOK,
			"dashboard/json":      http.StatusOK,
			"dashboards":          http.StatusNotFound,
		} {
			assert.Equal(t, want, get(mux, mount.pattern+path).Code, "%s in %v", path, mount)
		}
		for _, path := range []string{"", "dashboard"} {
			from := url.URL{Path: mount.pattern + path}
			to, err := from.Parse(get(mux, from.Path).Header().Get("Location"))
			require.NoError(t, err)
			assert.Equal(t, mount.pattern+"dashboard/", to.Path, "redirect from %q in %v", path, mount)
		}
	}
}

func TestHandler_RefusesOnlyDashboardByDefault(t *testing.T) {
	h := observe.Install(new([]coordinator.Observer), observe.Options{})
	for path, want := range map[string]int{
		"/dashboard/":     http.StatusForbidden,
		"/dashboard/json": http.StatusForbidden,
		"/livez":          http.StatusOK,
		"/readyz":         http.StatusServiceUnavailable,
		"/metrics":        http.StatusOK,
	} {
		response := httptest.NewRecorder()
		h.ServeHTTP(response, httptest.NewRequest(http.MethodGet, path, nil)) // from 192.0.2.1
		assert.Equal(t, want, response.Code, path)
		assert.Equal(t, want, get(h, path).Code, "%s from localhost", path)
	}
}

func TestHandler_AuthorizeAppliesOnlyToDashboard(t *testing.T) {
	var options observe.Options
	options.Dashboard.Authorize = func(*http.Request) error { return errors.New("denied") }
	h := observe.Install(new([]coordinator.Observer), options)
	require.Equal(t, http.StatusForbidden, get(h, "/dashboard/").Code)
	require.Equal(t, http.StatusForbidden, get(h, "/dashboard/json").Code)
	require.Equal(t, http.StatusOK, get(h, "/metrics").Code)
	require.Equal(t, notReady, probe(h))
}
