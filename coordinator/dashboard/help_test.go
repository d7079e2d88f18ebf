package dashboard

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

func renderPage(t testing.TB, name string, data any) string {
	t.Helper()
	var page strings.Builder
	require.NoError(t, templates.ExecuteTemplate(&page, name, data))
	return page.String()
}

var (
	// labelPattern matches the text with which a column header, a figure or a chart begins.
	labelPattern       = regexp.MustCompile(`<(?:th|th class="[^"]*"|dt|figcaption)>([^<{]+)`)
	explanationPattern = regexp.MustCompile(`<dt>([^<]+)</dt><dd>(?:[^<]|<b>|<code>)`)
)

func matches(pattern *regexp.Regexp, html string) (texts []string) {
	for _, match := range pattern.FindAllStringSubmatch(html, -1) {
		texts = append(texts, strings.TrimSpace(match[1]))
	}
	return texts
}

// fullPages returns pages that together show every label.
func fullPages(t *testing.T) map[string]string {
	lease := leaseRow{Holder: "node 1", Request: "id", Meta: "text", access: access{Capacity: 2}}
	keys := keyRows{{leaseRow: lease, TTL: 1, Queue: []waiterRow{{}}}}
	client := New(Options{}).view(t.Context(), noon, listOptions{})
	client.Queues = keys
	client.Leases.Rows = keys
	client.Hot = []hotKey{{}}
	client.Deadlocks = []deadlockRow{{}}
	client.Losses = []lossRow{{}}
	client.Events = []eventRow{{}}
	client.AcquireResults = map[string]uint64{"acquired": 1, "timeout": 1}

	member := client
	member.Node.ID = 1
	member.Groups = []groupView{{}}
	member.Totals = &totals{}
	member.Membership = &membershipView{
		Size:       3,
		Pending:    []stepView{{}},
		AutoRepair: autoRepairView{Recent: []repairView{{}}, Totals: map[admin.RepairAction]uint64{admin.RepairReplace: 1}},
	}
	return map[string]string{
		"client":   renderPage(t, "main", client),
		"member":   renderPage(t, "main", member),
		"key":      renderPage(t, "key", keyDetails{keyRow: keys[0], InUse: true, Leases: []leaseRow{lease}}),
		"detached": renderPage(t, "key", keyDetails{keyRow: keyRow{Remaining: 1}, InUse: true}),
		"set":      renderPage(t, "partitions", setDetails{Count: 1, ShowValues: true, Unowned: []unownedRow{{}}}),
		"find":     renderPage(t, "find", searchResult{Keys: keys, Matches: 1}),
	}
}

func TestHelp_ExplainsEveryLabel(t *testing.T) {
	var rendered []string
	for name, page := range fullPages(t) {
		for _, section := range strings.Split(page, "<section")[1:] {
			content, help, _ := strings.Cut(section, "<details>")
			labels := matches(labelPattern, content)
			explained := matches(explanationPattern, help)
			for _, label := range labels {
				require.Contains(t, explained, label, "%s page: explain the label in help.html", name)
			}
			rendered = append(rendered, labels...)
		}
	}

	source, err := files.ReadFile("page.html")
	require.NoError(t, err)
	for _, label := range matches(labelPattern, string(source)) {
		require.Contains(t, rendered, label, "make fullPages show the label")
	}
}

func TestHelp_ExplainsEveryResultAndRepair(t *testing.T) {
	page := fullPages(t)["member"]
	for result := range newRecent().results {
		if result != coordinator.ResultAcquired.String() {
			require.Contains(t, section(page, "trend"), "<b>"+result+"</b>")
		}
	}
	for _, action := range []admin.RepairAction{admin.RepairReplace, admin.RepairReinstate, admin.RepairExchange, admin.RepairHandover} {
		require.Contains(t, section(page, "members"), "<b>"+action+"</b>")
	}
}
