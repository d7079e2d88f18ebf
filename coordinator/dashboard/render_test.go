package dashboard

import (
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestRender_OmitsEmptyColumns(t *testing.T) {
	tables := func(lease leaseRow, waiter waiterRow) map[string]string {
		keys := keyRows{{leaseRow: lease, Queue: []waiterRow{waiter}}}
		v := New(Options{}).view(t.Context(), noon, listOptions{})
		v.Queues = keys
		v.Leases.Rows = keys
		overview := renderPage(t, "main", v)
		key := renderPage(t, "key", keyDetails{keyRow: keys[0], Leases: []leaseRow{lease}})
		return map[string]string{
			"queues":       section(overview, "queues"),
			"locks":        section(overview, "leases"),
			"key's leases": section(key, "leases"),
			"key's queue":  section(key, "queue"),
		}
	}
	semaphore := access{Permits: 1, Capacity: 2}
	optionalHeading := regexp.MustCompile(`>(Permits|Request ID|Metadata)[^<]*</th>`)
	cell := regexp.MustCompile(`<t[hd][ >]`)

	for _, tt := range []struct {
		lease  leaseRow
		waiter waiterRow
		want   map[string]string // the optional headings of each table
	}{
		{},
		{
			lease:  leaseRow{access: semaphore, Meta: "text"},
			waiter: waiterRow{Request: "id"},
			want:   map[string]string{"locks": "Permits,Metadata", "key's leases": "Permits,Metadata", "key's queue": "Request ID"},
		},
		{
			lease:  leaseRow{Request: "id"},
			waiter: waiterRow{access: semaphore, Meta: "text"},
			want:   map[string]string{"queues": "Permits", "locks": "Request ID", "key's leases": "Request ID", "key's queue": "Permits,Metadata"},
		},
	} {
		for name, table := range tables(tt.lease, tt.waiter) {
			head, body, found := strings.Cut(table, "<tbody>")
			require.True(t, found, name)
			assert.Equal(t, tt.want[name], strings.Join(matches(optionalHeading, head), ","), name)
			assert.Len(t, cell.FindAllString(body, -1), len(cell.FindAllString(head, -1)), "cells of %s", name)
		}
	}

	assert.NotContains(t, renderPage(t, "keys", keyRows{{}}), "Waiters")
	assert.Contains(t, renderPage(t, "keys", keyRows{{}, {Waiters: 1}}), "Waiters")
}
