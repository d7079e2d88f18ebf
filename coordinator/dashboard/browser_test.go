package dashboard

import (
	"bytes"
	"context"
	"fmt"
	"html"
	"image"
	"image/color"
	"image/png"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
)

// browse runs headless Chromium and returns its standard output and console
// messages. External hosts do not resolve, so loading from one logs an error.
func browse(t *testing.T, flags ...string) (stdout, console string) {
	t.Helper()
	chromium, err := exec.LookPath("chromium")
	if err != nil {
		if os.Getenv("CI") != "" {
			require.FailNow(t, "chromium is missing")
		}
		t.Skip("chromium is not installed (Debian: apt-get install chromium)")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Minute)
	defer cancel()
	command := exec.CommandContext(ctx, chromium, append([]string{
		"--headless", "--no-sandbox", "--disable-gpu", "--hide-scrollbars", "--enable-logging=stderr", "--user-data-dir=" + t.TempDir(),
		"--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1", "--no-first-run", "--disable-background-networking",
	}, flags...)...)
	var out, log bytes.Buffer
	command.Stdout, command.Stderr = &out, &log
	require.NoError(t, command.Run(), log.String())
	for line := range strings.SplitSeq(log.String(), "\n") {
		if strings.Contains(line, "CONSOLE") {
			console += line + "\n"
		}
	}
	return out.String(), console
}

// reportScript defines report, with which an injected script passes a text to reportedText.
const reportScript = `const report = (text) => { document.body.dataset.report = text; };`

// clockScript runs before live.js. Virtual time begins only once the page has arrived, so the
// page's age would include the real time that its request took. The script replaces that time with
// the query parameter load_ms, which is 0 by default.
const clockScript = `{
	const loadMs = Number(new URLSearchParams(location.search).get("load_ms"));
	const realNow = performance.now.bind(performance);
	const origin = realNow() - loadMs;
	performance.now = () => realNow() - origin;
}`

// serveWithScript serves a dashboard and injects script into its pages. It adds policy to the
// Content-Security-Policy. Each request for a page goes to onLoad first, with its number from 1,
// and reaches the dashboard only if onLoad returns true.
func serveWithScript(t *testing.T, d *Dashboard, policy, script string, onLoad func(load int64) bool) (address string, loads *atomic.Int64) {
	loads = new(atomic.Int64)
	scripts := map[string]string{"/clock.js": clockScript, "/first.js": reportScript + script}
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if source, ok := scripts[r.URL.Path]; ok {
			w.Header().Set("Content-Type", "text/javascript")
			_, _ = io.WriteString(w, source)
			return
		}
		isPage := assets[r.URL.Path] == ""
		if isPage {
			load := loads.Add(1)
			if onLoad != nil && !onLoad(load) {
				panic(http.ErrAbortHandler) // closes the connection
			}
		}
		resp := httptest.NewRecorder()
		d.ServeHTTP(resp, r)
		maps.Copy(w.Header(), resp.Header())
		w.Header().Add("Content-Security-Policy", policy)
		w.WriteHeader(resp.Code)
		body := resp.Body.String()
		if script != "" {
			body = strings.Replace(body, "<script", `<script src="clock.js" defer></script><script`, 1)
			body = strings.Replace(body, "</head>", `<script src="first.js" defer></script></head>`, 1)
		}
		_, _ = io.WriteString(w, body)
	}))
	t.Cleanup(server.Close)
	return server.URL + "/", loads
}

// changingSite serves a dashboard that gains a lease on its first refresh; see serveWithScript.
func changingSite(t *testing.T, policy, script string) (address string, loads *atomic.Int64) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	s.hold(1, nil, "initial-key")
	return serveWithScript(t, s.dashboard, policy, script, func(load int64) bool {
		if load == 2 {
			s.hold(1, nil, "added-key")
			invalidateScan(s.dashboard)
		}
		return true
	})
}

func TestBrowser_LiveUpdate(t *testing.T) {
	address, loads := changingSite(t, "", "")
	dom, console := browse(t, "--virtual-time-budget=9000", "--dump-dom", address)
	require.Empty(t, console)
	require.Contains(t, dom, "initial-key")
	require.Contains(t, dom, "added-key")
	require.Greater(t, loads.Load(), int64(1))
	require.NotContains(t, dom, `id="pause" type="button" hidden`)
}

func TestBrowser_PreservesSelection(t *testing.T) {
	address, loads := changingSite(t, "", `getSelection().selectAllChildren(document.querySelector("#leases tbody th"))`)
	dom, console := browse(t, "--virtual-time-budget=9000", "--dump-dom", address)
	require.Empty(t, console)
	require.Greater(t, loads.Load(), int64(1))
	require.NotContains(t, section(dom, "leases"), "added-key")
	require.Contains(t, section(dom, "hot"), "added-key")
	require.Regexp(t, `<section id="leases" data-live="" data-held="as of [\d:]+ UTC">`, dom)
	require.Regexp(t, `<span id="live">as of [\d:]+ UTC \(selection not updated\)</span>`, dom)
	require.Equal(t, 1, strings.Count(dom, "data-held="))
}

// reportedText loads a page for a duration of virtual time, and returns its script's report.
func reportedText(t *testing.T, address string, duration time.Duration, flags ...string) string {
	t.Helper()
	budget := fmt.Sprintf("--virtual-time-budget=%d", duration.Milliseconds())
	dom, _ := browse(t, append(flags, budget, "--dump-dom", address)...)
	reports := matches(regexp.MustCompile(`data-report="([^"]*)"`), dom)
	require.Len(t, reports, 1, dom)
	return html.UnescapeString(reports[0])
}

// reportTextAt returns a script that reports the page's visible text at a time on the page's clock.
func reportTextAt(at time.Duration) string {
	return fmt.Sprintf(`setTimeout(() => report(document.body.innerText), %d - performance.now());`, at.Milliseconds())
}

// pagesOfKey are the overview, and the two other pages that show the key "k".
var pagesOfKey = []string{"", "key?key=k", "find?prefix=k"}

func TestBrowser_SaysWhenDataIsOld(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	s.hold(1, nil, "k")
	s.awaitState(1, "can take locks")
	stopped := func(load int64) bool { return load == 1 }
	// Virtual time does not pass during a request, so the page itself imitates a frozen process.
	const frozen = `window.fetch = () => new Promise(() => {});`

	for _, path := range pagesOfKey {
		address, _ := serveWithScript(t, s.dashboard, "", reportTextAt(5500*time.Millisecond), stopped)
		text := reportedText(t, address+path, 6*time.Second)
		require.Regexp(t, `Its data is 5 s old, as of [\d:]+ UTC. The last update failed`, text, path)
		require.NotContains(t, text, "can take locks", path)
		require.NotContains(t, text, "The cluster is", path)
		require.NotContains(t, text, "healthy", path)
	}

	address, _ := serveWithScript(t, s.dashboard, "", frozen+reportTextAt(4500*time.Millisecond), nil)
	require.Contains(t, reportedText(t, address, 5*time.Second), "can take locks")

	address, _ = serveWithScript(t, s.dashboard, "", frozen+reportTextAt(60500*time.Millisecond), nil)
	text := reportedText(t, address, 61*time.Second)
	require.Contains(t, text, "Its data is 1 min 0 s old")
	require.NotContains(t, text, "can take locks")

	address, _ = serveWithScript(t, s.dashboard, "", frozen+`setTimeout(() => {
		scrollTo(0, 600);
		report(scrollY + " " + document.elementFromPoint(innerWidth / 2, 10).closest("p").innerText);
	}, 6000);`, nil)
	require.Contains(t, reportedText(t, address, 7*time.Second, "--window-size=1000,500"), "600 This page is out of date")

	// The health lines return with the next update.
	address, _ = serveWithScript(t, s.dashboard, "", reportTextAt(10*time.Second)+`
		const realFetch = fetch;
		window.fetch = () => Promise.reject(new Error("down"));
		setTimeout(() => { window.fetch = realFetch; }, 7000);`, nil)
	text = reportedText(t, address, 11*time.Second)
	require.Contains(t, text, "can take locks")
	require.NotContains(t, text, "out of date")
}

// delayResponses returns a script that imitates a slow proxy, because virtual time does not pass
// during a request.
func delayResponses(delay time.Duration) string {
	return fmt.Sprintf(`
		const realFetch = fetch;
		window.fetch = async (...request) => {
			const response = await realFetch(...request);
			await new Promise((resume) => setTimeout(resume, %d));
			return response;
		};`, delay.Milliseconds())
}

func TestBrowser_CountsAgeFromRequest(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	s.awaitState(1, "can take locks")

	// The first update is requested after 2 to 2.5 s, and arrives before 10 s.
	address, _ := serveWithScript(t, s.dashboard, "", delayResponses(7100*time.Millisecond)+reportTextAt(10900*time.Millisecond), nil)
	text := reportedText(t, address, 11*time.Second)
	require.Contains(t, text, "Its data is 8 s old")
	require.Contains(t, text, "The last update took 7 s")
	require.NotContains(t, text, "can take locks")

	// The request for the page itself counts too.
	address, _ = serveWithScript(t, s.dashboard, "", `report(document.body.innerText);`, nil)
	require.Contains(t, reportedText(t, address+"?load_ms=7000", time.Second), "This page is out of date")

	// During an outage, a key's page takes readTimeout to build. It must count as current.
	address, _ = serveWithScript(t, s.dashboard, "", delayResponses(readTimeout)+`
		report("current");
		setInterval(() => {
			if (!document.getElementById("outdated").hidden) report("out of date");
		}, 100);`, nil)
	require.Equal(t, "current", reportedText(t, address, 15*time.Second))
}

// stopTwoMembersAtFirstUpdate is an onLoad for serveWithScript.
func (s *site) stopTwoMembersAtFirstUpdate(load int64) bool {
	if load == 2 {
		s.Node(2).Kill()
		s.Node(3).Kill()
		s.awaitState(1, "This process:.*The cluster is unavailable")
	}
	return true
}

func TestBrowser_ShowsOutageOnEveryPage(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 3, Options{}, realTime)
	s.hold(1, nil, "k")
	s.awaitState(1, "The cluster is healthy")
	const selectTopPanel = `getSelection().selectAllChildren(document.querySelector("#state"));`
	address, _ := serveWithScript(t, s.dashboard, "", selectTopPanel+reportTextAt(3*time.Second), s.stopTwoMembersAtFirstUpdate)
	for _, path := range pagesOfKey {
		text := reportedText(t, address+path, 5*time.Second)
		require.Contains(t, text, "The cluster is unavailable", path)
		require.NotContains(t, text, "can take locks", path)
	}
}

func TestBrowser_KeepsBadNewsWhenDataIsOld(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 3, Options{}, realTime)
	s.stopTwoMembersAtFirstUpdate(2)
	for name, script := range map[string]string{
		"paused":     `document.getElementById("pause").click();`,
		"slow proxy": delayResponses(7 * time.Second),
	} {
		address, _ := serveWithScript(t, s.dashboard, "", script+reportTextAt(10*time.Second), nil)
		text := reportedText(t, address, 11*time.Second)
		assert.Regexp(t, `(?s)Its data is \d+ s old.*The cluster is unavailable\. Details.*This process:.*Next step:`, text, name)
	}
}

// During an outage, a client makes two reads for a linearizable page, and both time out.
func TestBrowser_KeepsWarningWhileUpdatesAreSlow(t *testing.T) {
	testutil.Integration(t)
	address, _ := serveWithScript(t, New(localOnly), "", delayResponses(2*readTimeout)+`
		const states = [];
		setInterval(() => {
			const state = document.getElementById("outdated").hidden ? "current" : "old";
			if (states.at(-1) !== state) states.push(state);
			report(states.join(" "));
		}, 100);`, nil)
	require.Equal(t, "current old", reportedText(t, address, 20*time.Second))
}

func TestBrowser_ExplainsFailedUpdate(t *testing.T) {
	testutil.Integration(t)
	for result, want := range map[string]string{
		`new Response("", { status: 403 })`:                    "access was refused. Your login may have expired, so reload the page.",
		`new Response("<h1>Log in</h1>")`:                      "another page has answered. Your login may have expired",
		`new Response("", { status: 502 })`:                    "reports error 502. If this lasts, open the dashboard of another process.",
		`Promise.reject(new DOMException("", "TimeoutError"))`: "did not answer within 10 s. If this lasts",
		`Promise.reject(new TypeError("Failed to fetch"))`:     "cannot be reached. Open the dashboard of another process",
	} {
		script := "window.fetch = async () => " + result + ";" + reportTextAt(6*time.Second)
		address, _ := serveWithScript(t, New(localOnly), "", script, nil)
		assert.Contains(t, reportedText(t, address, 7*time.Second), want)
	}
}

func TestBrowser_NamesProcessThatHasAnswered(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 3, Options{}, realTime)
	failOver := func(load int64) bool {
		if load == 2 {
			s.dashboard.Attach(s.coordinator(2))
		}
		return true
	}
	const script = `setTimeout(() => report(document.title + " | " + document.querySelector("h1").innerText), 3000);`
	address, _ := serveWithScript(t, s.dashboard, "", script, failOver)
	require.Regexp(t, `node-2 \| .* node-2$`, reportedText(t, address, 5*time.Second))
}

func TestBrowser_KeepsUnchangedAlert(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	s.dashboard.Observe(&coordinator.StateEvent{At: time.Now(), To: coordinator.StateFailed, Err: &coordinator.DeadlockError{}})
	changeFigures := func(load int64) bool {
		s.hold(1, nil, fmt.Sprint("k", load))
		return true
	}
	address, loads := serveWithScript(t, s.dashboard, "", `
		const alert = document.querySelector("#state [role=alert]");
		report("kept");
		new MutationObserver((changes) => {
			if (changes.some((change) => [...change.removedNodes].some((node) => node.contains(alert)))) report("removed");
		}).observe(document.body, { childList: true, subtree: true });`, changeFigures)
	require.Equal(t, "kept", reportedText(t, address, 7*time.Second))
	require.Greater(t, loads.Load(), int64(2))
}

func TestBrowser_UpdatesSearch(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	client := s.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "successor" })
	first := s.hold(1, nil, "k")
	address, _ := serveWithScript(t, s.dashboard, "", reportTextAt(3*time.Second), func(load int64) bool {
		if load == 2 {
			assert.NoError(t, first.Release(testContext(t)))
			s.hold(client.ID(), nil, "k")
		}
		return true
	})
	require.Contains(t, reportedText(t, address+"find?prefix=k", 5*time.Second), "client successor")
}

func TestBrowser_FindsKey(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	s.fill(4000)
	s.hold(1, nil, "tenant/acme/invoice-01234", "tenant/\xff\tx")
	for typed, want := range map[string]string{
		"invoice-01234":              "tenant/acme/invoice-01234",
		"tenant/acme/invoice-01234 ": "tenant/acme/invoice-01234",
		`"tenant/\xff\tx"`:           `"tenant/\xff\tx"`,
	} {
		address, _ := serveWithScript(t, s.dashboard, "", fmt.Sprintf(`
			if (location.pathname === "/") {
				document.querySelector("input").value = %q;
				document.querySelector("form").submit();
			} else {
				report([...document.querySelectorAll("table .key")].map((key) => key.textContent));
			}`, typed), nil)
		require.Equal(t, want, reportedText(t, address, time.Second), typed)
	}
}

func TestBrowser_ShowsContendedKeyFirst(t *testing.T) {
	testutil.Integration(t)
	const waiters = 3
	s := newSite(t, 1, Options{}, realTime)
	for range 2 * waiters {
		var free []string
		for i := range hotShown + 2 {
			free = append(free, fmt.Sprint("free/", i))
		}
		require.NoError(t, s.hold(1, nil, free...).Release(testContext(t)))
	}
	s.hold(1, nil, "contended")
	s.enqueue(1, waiters, "contended")
	address, _ := serveWithScript(t, s.dashboard, "", `report(document.querySelector("#hot .key").textContent);`, nil)
	require.Equal(t, "contended", reportedText(t, address, time.Second))
}

func TestBrowser_CountsUnlistedLosses(t *testing.T) {
	testutil.Integration(t)
	d := New(localOnly)
	for range 2500 {
		d.Observe(&coordinator.StateEvent{RequestMeta: requestMeta(1), At: time.Now(), To: coordinator.StateLost})
	}
	address, _ := serveWithScript(t, d, "", reportTextAt(0), nil)
	require.Contains(t, reportedText(t, address, time.Second), "200 of 2,500")
}

func TestBrowser_KeepsHelpOpen(t *testing.T) {
	address, _ := changingSite(t, "", `
		const summary = document.querySelector("#leases summary");
		summary.focus();
		summary.click();`)
	dom, console := browse(t, "--virtual-time-budget=9000", "--dump-dom", address)
	require.Empty(t, console)
	require.Contains(t, section(dom, "leases"), "added-key")
	require.Contains(t, section(dom, "leases"), "<details open")
	require.Equal(t, 1, strings.Count(dom, "<details open"))
}

// Long keys and wide tables must scroll inside their sections, not widen the page.
func TestBrowser_FitsWindow(t *testing.T) {
	address, _ := changingSite(t, "", `
		for (const key of document.querySelectorAll(".key")) key.append("x".repeat(1024));
		const root = document.documentElement;
		root.dataset.overflow = root.scrollWidth - root.clientWidth;`)
	for _, size := range []string{"500,800", "1280,800"} {
		dom, console := browse(t, "--window-size="+size, "--dump-dom", address)
		require.Empty(t, console)
		require.Contains(t, dom, `data-overflow="0"`, size)
	}
}

// Headless Chromium has no window narrower than 500 px, so the test narrows the page.
func TestBrowser_ShowsMainColumnsOnPhone(t *testing.T) {
	address, _ := changingSite(t, "", `
		document.body.style.width = "390px";
		document.querySelector("#leases .key").append("x".repeat(1024));
		document.querySelector("#members tbody th").prepend("x".repeat(63));
		document.querySelector("#members .ok").append(" or a problem".repeat(20));
		for (const id of ["leases", "members"]) {
			const table = document.getElementById(id).querySelector(".scroll");
			const edge = table.getBoundingClientRect().right;
			const headers = [...table.querySelectorAll("thead th")];
			document.body.dataset[id] = headers.filter(h => h.getBoundingClientRect().right <= edge).map(h => h.textContent);
		}`)
	dom, console := browse(t, "--window-size=500,800", "--dump-dom", address)
	require.Empty(t, console)
	require.Contains(t, dom, `data-leases="Key,Age,Expires in`)
	require.Contains(t, dom, `data-members="Node,State,Health`)
}

func TestBrowser_WithoutJavaScript(t *testing.T) {
	address, loads := changingSite(t, "sandbox", "") // blocks scripts
	picture, console := screenshot(t, "--virtual-time-budget=9000", "--window-size=1000,800", address)
	require.Contains(t, console, "Blocked script execution")
	require.EqualValues(t, 1, loads.Load())
	shades := map[uint8]bool{}
	for x := range 1000 {
		for y := range 800 {
			shades[gray(picture, x, y)] = true
		}
	}
	require.Greater(t, len(shades), 50, "page appears blank")
}

// screenshot renders a page. The last flag must be the URL.
func screenshot(t *testing.T, flags ...string) (picture image.Image, console string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "page.png")
	_, console = browse(t, append([]string{"--screenshot=" + file}, flags...)...)
	data, err := os.ReadFile(file)
	require.NoError(t, err)
	picture, err = png.Decode(bytes.NewReader(data))
	require.NoError(t, err)
	return picture, console
}

func gray(picture image.Image, x, y int) uint8 {
	return color.GrayModel.Convert(picture.At(x, y)).(color.Gray).Y
}

func TestBrowser_ColorSchemes(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	s.hold(1, nil, "<script>alert(1)</script>")
	background := func(scheme int) uint8 {
		picture, console := screenshot(t, fmt.Sprintf("--blink-settings=preferredColorScheme=%d", scheme), "--window-size=400,800", serve(t, s.dashboard))
		require.Empty(t, console)
		require.Equal(t, 400, picture.Bounds().Dx())
		return gray(picture, 3, 3)
	}
	require.Greater(t, background(1), uint8(220), "light")
	require.Less(t, background(0), uint8(60), "dark")
}
