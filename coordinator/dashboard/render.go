package dashboard

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

// templates defines the pages "main", "key", "find" and "partitions".
var templates = template.Must(template.New("page.html").Funcs(template.FuncMap{
	"text": quoteIfNeeded, "duration": formatSeconds, "clock": formatTime, "bytes": formatBytes, "charts": charts,
	"hex": func(s string) string { return hex.EncodeToString([]byte(s)) },
	"orders": func() (names []string) {
		for _, o := range orders {
			names = append(names, o.name)
		}
		return names
	},
	"count": formatCount, "code": markCode, "inOrder": inOrder, "decrement": func(n int) int { return n - 1 },
	"pages": nearbyPages, "percent": percent, "ranges": func() []timeRange { return ranges },
}).ParseFS(files, "page.html", "help.html"))

// Leaderless reports whether any of the keys is in a group with no known leader. A process that is
// starting has not learned the leaders yet.
func (v overview) Leaderless(keys keyRows) bool {
	return !v.Node.Starting && slices.ContainsFunc(v.Groups, func(g groupView) bool {
		return g.Leader == 0 && slices.ContainsFunc(keys, func(k keyRow) bool { return k.Group == g.ID })
	})
}

// Label returns the label of a node.
func (v overview) Label(id coordinator.NodeID) string { return v.labels.node(id) }

// Labels joins the labels of the nodes with commas.
func (v overview) Labels(ids []coordinator.NodeID) string {
	var texts []string
	for _, id := range ids {
		texts = append(texts, v.Label(id))
	}
	return strings.Join(texts, ", ")
}

// A banner summarizes the health lines. It stays in view when the page is scrolled.
type banner struct {
	Text  string
	Class string // in style.css
}

// Banner returns the most serious state that the health lines report, or nil if all is well.
func (v overview) Banner() *banner {
	cluster := admin.Healthy // a process without a diagnosis knows of no fault
	if v.Diagnosis != nil {
		cluster = v.Diagnosis.Health
	}
	clusterText := fmt.Sprintf("The cluster is %v.", cluster)
	switch {
	case v.Node.Starting:
		return &banner{Text: "This process is starting.", Class: "warning"}
	case cluster == admin.Unavailable || cluster == admin.Unsafe:
		return &banner{Text: clusterText, Class: "problem"}
	case v.Node.availableErr != nil:
		text := fmt.Sprintf("This %s cannot take locks: %s.", v.Role(), summarizeUnavailable(v.Node.availableErr))
		return &banner{Text: text, Class: "problem"}
	case len(v.Node.Problems) > 0:
		return &banner{Text: "This process has a problem.", Class: "problem"}
	case cluster != admin.Healthy:
		return &banner{Text: clusterText, Class: "warning"}
	}
	return nil
}

// KnowsOfOutage reports whether the process or the cluster cannot grant locks safely. The health
// lines then have no good news. Each source needs seconds to notice what the other has found.
func (v overview) KnowsOfOutage() bool {
	if d := v.Diagnosis; d != nil && (d.Health == admin.Unavailable || d.Health == admin.Unsafe) {
		return true
	}
	return errors.Is(v.Node.availableErr, coordinator.ErrUnavailable)
}

// summarizeUnavailable returns the cause of an error of Coordinator.Available in a few words. The
// error itself can name every member, which is too long for a banner.
func summarizeUnavailable(err error) string {
	switch {
	case errors.Is(err, coordinator.ErrClosed):
		return "it has stopped"
	case errors.Is(err, coordinator.ErrPermissionDenied):
		return "the cluster denies it access"
	case errors.Is(err, coordinator.ErrDiskSpace):
		return "the members are low on disk space"
	case errors.Is(err, coordinator.ErrInvalid):
		return "the cluster does not allow its settings"
	}
	return "the cluster is down, or cannot be reached from here"
}

// Role returns "client", "spare" or "member".
func (v overview) Role() string {
	switch {
	case v.Node.ID == 0:
		return "client"
	case v.Node.Spare:
		return "spare"
	}
	return "member"
}

// Link returns the overview's URL with one parameter changed.
func (v overview) Link(name string, value any) string {
	query := url.Values{"sort": {v.Leases.Sort}, "range": {v.Trend.Range}}
	query.Set(name, fmt.Sprint(value))
	return "?" + query.Encode()
}

// deadlockAlert is how long a deadlock is highlighted.
const deadlockAlert = 5 * time.Minute

// RecentDeadlock reports whether the latest deadlock should be highlighted.
func (v overview) RecentDeadlock() bool {
	return len(v.Deadlocks) > 0 && v.At.Sub(v.Deadlocks[0].At) < deadlockAlert
}

// staleAfter is the age from which data no longer counts as current. It must agree with live.js.
const staleAfter = 5 * time.Second

// Stale reports whether the lists of keys need their age beside them.
func (s scanInfo) Stale() bool { return s.Age > seconds(staleAfter) }

// render buffers its output so that a template error cannot produce a partial
// page.
func render(w http.ResponseWriter, status int, name string, data any) {
	var b bytes.Buffer
	if err := templates.ExecuteTemplate(&b, name, data); err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	send(w, status, "text/html; charset=utf-8", b.Bytes())
}

// markCode escapes s, and turns the text between each pair of backquotes into a code element.
func markCode(s string) template.HTML {
	return template.HTML(backquoted.ReplaceAllString(template.HTMLEscapeString(s), "<code>$1</code>"))
}

var backquoted = regexp.MustCompile("`([^`]+)`")

// formatCount formats a count with commas between thousands.
func formatCount(n int) string {
	if n < 1000 {
		return strconv.Itoa(n)
	}
	return fmt.Sprintf("%s,%03d", formatCount(n/1000), n%1000)
}

// formatSeconds formats a duration with two or three significant digits.
func formatSeconds(s float64) string {
	d := time.Duration(s * float64(time.Second))
	switch {
	case d <= 0:
		return "0"
	case d < time.Millisecond:
		return fmt.Sprintf("%.2f ms", s*1e3)
	case d < 10*time.Millisecond:
		return fmt.Sprintf("%.1f ms", s*1e3)
	case d < time.Second:
		return fmt.Sprintf("%.0f ms", s*1e3)
	case d < 10*time.Second:
		return fmt.Sprintf("%.1f s", s)
	case d < time.Minute:
		return fmt.Sprintf("%.0f s", s)
	case d < time.Hour:
		return fmt.Sprintf("%d min %02d s", d/time.Minute, d%time.Minute/time.Second)
	case d < 48*time.Hour:
		return fmt.Sprintf("%d h %02d min", d/time.Hour, d%time.Hour/time.Minute)
	}
	return fmt.Sprintf("%d d %02d h", d/(24*time.Hour), d%(24*time.Hour)/time.Hour)
}

func formatTime(t time.Time) string { return t.Format("15:04:05") }

func formatBytes(n uint64) string {
	const unit = 1024
	units := []string{"B", "KiB", "MiB", "GiB", "TiB", "PiB"}
	f, i := float64(n), 0
	for f >= unit && i < len(units)-1 {
		f, i = f/unit, i+1
	}
	return fmt.Sprintf("%.4g %s", f, units[i])
}

// percent returns left/whole as a percentage between 0 and 100.
func percent(left, whole float64) int {
	if whole <= 0 {
		return 0
	}
	return int(min(1, max(0, left/whole)) * 100)
}

// nearbyPages returns the page numbers to link to from page at.
func nearbyPages(at, all int) (near []int) {
	for i := max(1, at-4); i <= min(all, at+4); i++ {
		near = append(near, i)
	}
	return near
}
