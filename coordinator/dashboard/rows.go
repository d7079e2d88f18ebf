package dashboard

import (
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

// A rowBuilder converts keys, leases and waiters to the rows of tables.
type rowBuilder struct {
	labels       labels
	showMetadata bool
}

func (d *Dashboard) newRowBuilder() rowBuilder {
	return rowBuilder{labels: d.readLabels(), showMetadata: d.options.ShowMetadata}
}

// newKeyRow returns a row that has only the name of key.
func newKeyRow(key string) keyRow {
	return keyRow{Key: strings.ToValidUTF8(key, "\uFFFD"), KeyHex: hex.EncodeToString([]byte(key)), Exact: key}
}

// key converts k to a table row, with ages relative to at.
func (b rowBuilder) key(k coordinator.KeyInfo, at time.Time) keyRow {
	row := newKeyRow(k.Key)
	row.Group = k.Group
	row.Held = isHeld(&k)
	row.TTL = seconds(k.TTL)
	row.Remaining = seconds(k.Remaining)
	row.Unlisted = k.Unlisted
	row.LeaseCount = len(k.Holders) + len(k.Delayed) + k.Unlisted
	row.Waiters = k.QueueLength
	row.Queue = b.waiterRows(k.Waiters, 1, at)
	if h := oldestLease(&k); h != nil {
		row.leaseRow = b.lease(*h, at)
		row.State = row.LeaseState
		row.Revoked = h.Revoked
	}
	leases := slices.Concat(k.Holders, k.Delayed)
	for _, h := range leases {
		row.PermitsUsed += h.Access.Permits
		row.Capacity = max(row.Capacity, h.Access.Capacity) // they differ during a rollout
		if h.Revoked && (h.Delay == 0 || isDetached(h)) {
			row.State = "revoked"
		}
	}
	knowsPermits := k.Unlisted == 0 || row.Capacity == 0
	switch {
	case len(k.Waiters) > 0 && knowsPermits && compatible(k.Waiters[0].Access, leases, row.PermitsUsed):
		// The group would have granted this request unless it also needed another key.
		row.Explanation = fmt.Sprintf("Reserved for a multi-key request of %s that needs another key.", row.Queue[0].Process)
		if !row.Held {
			row.State = "reserved"
		}
	case row.Held, len(k.Delayed) == 0:
	case k.Delayed[0].Delay == coordinator.DelayMinHold:
		row.Explanation = fmt.Sprintf("The lease of %s ended before its minimum hold elapsed.", row.Holder)
	default:
		row.Explanation = fmt.Sprintf("The lease of %s ended uncleanly, and its lock-delay has not elapsed.", row.Holder)
	}
	if isOverdue(&k) {
		row.markUnconfirmed()
	}
	return row
}

// compatible reports whether a request can share a key with leases that use the given
// number of permits.
func compatible(want coordinator.Access, leases []coordinator.Holder, permits int) bool {
	return permits+want.Permits <= want.Capacity && !slices.ContainsFunc(leases, func(h coordinator.Holder) bool {
		return want.Mode == coordinator.ModeExclusive || h.Access.Mode != want.Mode
	})
}

func (b rowBuilder) lease(h coordinator.Holder, at time.Time) leaseRow {
	row := leaseRow{
		Holder: b.labels.process(h.Process), Token: h.Token.String(), access: accessOf(h.Access), LeaseState: "held",
		Age: seconds(max(0, at.Sub(h.Since))), Request: h.RequestID, Meta: b.metadata(h.Metadata),
	}
	switch {
	case h.Delay != 0:
		row.LeaseState = h.Delay.String()
	case h.Revoked:
		row.LeaseState = "revoked"
	}
	return row
}

// waiterRows converts queue to table rows, numbered from position.
func (b rowBuilder) waiterRows(queue []coordinator.Request, position int, at time.Time) []waiterRow {
	rows := make([]waiterRow, len(queue))
	for i, w := range queue {
		rows[i] = waiterRow{
			Position: position + i, Process: b.labels.process(w.Process), Waiting: seconds(max(0, at.Sub(w.Since))), Request: w.RequestID,
			Token: w.Token.String(), access: accessOf(w.Access), Meta: b.metadata(w.Metadata),
		}
	}
	return rows
}

func (b rowBuilder) metadata(s string) string {
	if !b.showMetadata {
		return ""
	}
	return s
}
