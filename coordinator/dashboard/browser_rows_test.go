package dashboard

import (
	"encoding/hex"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/internal/testutil"
)

// This file checks in a browser that an operator can tell rows apart, and can move among them.

// windowSizes are those of a phone and a desktop. Headless Chromium has no narrower window.
var windowSizes = []string{"500,1200", "1280,1200"}

// visibleCharsScript defines charsInView, which returns the characters of an element that are not
// clipped or covered, with their positions. visibleChars scrolls to the element first.
const visibleCharsScript = `
	function visibleChars(element) {
		element.scrollIntoView({ block: "center" });
		return charsInView(element);
	}
	function charsInView(element) {
		const texts = document.createTreeWalker(element, NodeFilter.SHOW_TEXT);
		const visible = [];
		for (let text; text = texts.nextNode();) {
			for (let i = 0; i < text.length; i++) {
				const range = new Range();
				range.setStart(text, i);
				range.setEnd(text, i + 1);
				const box = range.getBoundingClientRect();
				const top = document.elementFromPoint(box.left + box.width / 2, box.top + box.height / 2);
				if (top === text.parentElement) visible.push({ char: text.data[i], left: box.left });
			}
		}
		return visible;
	}`

func TestBrowser_ShowsWholeKeys(t *testing.T) {
	testutil.Integration(t)
	hebrew, japanese := strings.Repeat("הזמנה/", 12), strings.Repeat("請求書", 6)
	long := []string{"tenant/123e4567-e89b-12d3-a456-426614174000/invoice-01234", hebrew + "א", hebrew + "ב", japanese + "一", japanese + "二"}
	s := newSite(t, 1, Options{}, realTime)
	s.hold(1, nil, append([]string{" sp", "sp", "sp "}, long...)...)
	want := strings.Join(append([]string{`" sp"`, "sp", `"sp "`}, long...), "|")

	// The script reports the visible characters, and then what a copy would get.
	address, _ := serveWithScript(t, s.dashboard, "", visibleCharsScript+`
		const links = [...document.querySelectorAll("#leases .key")];
		const visible = links.map((link) => visibleChars(link).map((c) => c.char).join(""));
		const copied = links.map((link) => {
			getSelection().selectAllChildren(link);
			return getSelection().toString();
		});
		report(visible.join("|") + " and " + copied.join("|"));`, nil)
	for _, size := range windowSizes {
		assert.Equal(t, want+" and "+want, reportedText(t, address+"?sort=key", time.Second, "--window-size="+size), size)
	}
}

func TestBrowser_DrawsHebrewKeyInOrder(t *testing.T) {
	testutil.Integration(t)
	const key = "הזמנה/7/x"
	s := newSite(t, 1, Options{}, realTime)
	s.hold(1, nil, key)
	address, _ := serveWithScript(t, s.dashboard, "", visibleCharsScript+`
		const fromRight = visibleChars(document.querySelector(".key")).sort((a, b) => b.left - a.left);
		report(fromRight.map((c) => c.char).join(""));`, nil)
	for _, path := range []string{"", "key?hex=" + hex.EncodeToString([]byte(key))} {
		assert.Equal(t, key, reportedText(t, address+path, time.Second), path)
	}
}

func TestBrowser_UpdatesSectionWithFocus(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	s.hold(1, nil, "k2")
	for _, tt := range []struct{ path, link, want string }{
		{"key?key=k1", "#facts a", `^Use a linearizable read: The key is free`},
		{"find?q=k", "#matches tr:last-child a", `^k2: [^k]*k2\b`},
		{"find?q=k", "#matches a", `^matches: [^k]*k2\b`}, // the link disappears
	} {
		lease := s.hold(1, nil, "k1")
		release := func(load int64) bool {
			if load == 2 {
				assert.NoError(t, lease.Release(testContext(t)))
			}
			return true
		}
		address, _ := serveWithScript(t, s.dashboard, "", fmt.Sprintf(`
			const link = document.querySelector(%q);
			const section = link.closest("[data-live]");
			link.focus();
			setTimeout(() => {
				const focused = document.activeElement;
				const contents = section.querySelector("tbody") ?? section;
				report((focused.id || focused.textContent) + ": " + contents.innerText);
			}, 5000);`, tt.link), release)
		assert.Regexp(t, tt.want, reportedText(t, address+tt.path, 6*time.Second), tt)
	}
}

func TestBrowser_KeepsBannerVisible(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 3, Options{}, realTime)
	s.fill(maxHits)
	s.hold(1, nil, "k")
	s.enqueue(1, 20, "k")
	s.awaitState(1, "The cluster is healthy")
	const script = `
		scrollTo(0, 300);
		setTimeout(() => {
			const top = document.elementFromPoint(innerWidth / 2, 10);
			report((scrollY > 0) + " " + top.closest("p")?.innerText);
		}, 3000);`

	for _, tt := range []struct {
		stop int
		want string
	}{
		{stop: 3, want: "The cluster is degraded"},
		{stop: 2, want: "The cluster is unavailable"},
	} {
		address, _ := serveWithScript(t, s.dashboard, "", script, func(load int64) bool {
			if load == 2 { // the first update of the first page
				s.Node(tt.stop).Kill()
				s.awaitState(1, tt.want)
			}
			return true
		})
		for _, path := range []string{"find?q=order", "key?key=k", ""} {
			text := reportedText(t, address+path, 5*time.Second, "--window-size=1000,500")
			assert.Contains(t, text, "true "+tt.want, path)
		}
	}
}

func TestBrowser_CountsMatchesByHolder(t *testing.T) {
	testutil.Integration(t)
	const partitions = 150
	s := newSite(t, 3, Options{}, realTime, sameName)
	for p := range partitions {
		node := 1 + p%3/2
		s.hold(node, nil, fmt.Sprint("orders/partition/", p))
	}
	s.hold(1, []coordinator.AcquireOption{coordinator.WithShared()}, "orders/roster")
	s.hold(1, nil, "backorders/partition/0")
	require.NoError(t, s.WaitEqualDumps(testContext(t)))
	address, _ := serveWithScript(t, s.dashboard, "", reportTextAt(0), nil)
	for path, want := range map[string]string{
		"find?prefix=orders/partition/": `150 keys match\s+Holder\s+Keys\s+vm#1\s+100\s+vm#2\s+50\s`,
		"find?q=ORDERS/partition/":      `151 keys match\s+Holder\s+Keys\s+vm#1\s+101\s+vm#2\s+50\s`,
	} {
		text := reportedText(t, address+path, time.Second)
		require.Regexp(t, `(?s)`+want+`.*orders/partition/0`, text)
		require.NotContains(t, text, "incomplete")
	}
}

func TestBrowser_SkipLink(t *testing.T) {
	testutil.Integration(t)
	s := newSite(t, 1, Options{}, realTime)
	address, _ := serveWithScript(t, s.dashboard, "", visibleCharsScript+`
		const first = document.querySelector("a, input, button");
		const before = visibleChars(first).length;
		first.focus();
		const shown = visibleChars(first).map((c) => c.char).join("");
		first.click();
		report([before, shown, document.activeElement.tagName].join(", "));`, nil)
	for _, path := range pagesOfKey {
		assert.Equal(t, "0, Skip to content, MAIN", reportedText(t, address+path, time.Second), path)
	}
}
