package dashboard

import (
	"bytes"
	"context"
	"fmt"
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
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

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
	for _, line := range strings.Split(log.String(), "\n") {
		if strings.Contains(line, "CONSOLE") {
			console += line + "\n"
		}
	}
	return out.String(), console
}

// changingSite serves a dashboard that gains a lease on its first refresh. It
// adds policy to the Content-Security-Policy and injects script into the page.
func changingSite(t *testing.T, policy, script string) (address string, loads *atomic.Int64) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	s.hold(1, nil, "initial-key")
	loads = new(atomic.Int64)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/first.js" {
			w.Header().Set("Content-Type", "text/javascript")
			_, _ = io.WriteString(w, script)
			return
		}
		if r.URL.Path == "/" && loads.Add(1) == 2 {
			s.hold(1, nil, "added-key")
			invalidateScan(s.dashboard)
		}
		resp := httptest.NewRecorder()
		s.dashboard.ServeHTTP(resp, r)
		maps.Copy(w.Header(), resp.Header())
		w.Header().Add("Content-Security-Policy", policy)
		w.WriteHeader(resp.Code)
		body := resp.Body.String()
		if script != "" {
			body = strings.Replace(body, "</head>", `<script src="first.js" defer></script></head>`, 1)
		}
		_, _ = io.WriteString(w, body)
	}))
	t.Cleanup(server.Close)
	return server.URL + "/", loads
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
	require.Regexp(t, `<span id="live" role="status">as of [\d:]+ UTC \(selection not updated\)</span>`, dom)
	require.Equal(t, 1, strings.Count(dom, "data-held="))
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
