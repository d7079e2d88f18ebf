package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

type lockView struct {
	Key       string         `json:"key"`
	KeyBase64 []byte         `json:"key_base64,omitempty"`
	Group     int            `json:"group"`
	Holder    *requestView   `json:"holder"`
	TTL       float64        `json:"ttl_seconds,omitzero"` // list only
	Waiters   int            `json:"waiters"`
	Queue     []*requestView `json:"queue,omitzero"` // inspect only
}

// requestView describes a holder or a waiter.
type requestView struct {
	Node            coordinator.NodeID `json:"node,omitzero"`
	Client          string             `json:"client,omitzero"`
	Instance        string             `json:"instance,omitzero"`
	Token           token.Token        `json:"token,omitzero"`
	Since           time.Time          `json:"since"`
	RequestID       string             `json:"request_id,omitzero"`
	RequestIDBase64 []byte             `json:"request_id_base64,omitempty"`
	Metadata        string             `json:"metadata,omitzero"`
	MetadataBase64  []byte             `json:"metadata_base64,omitempty"`

	process coordinator.Process
}

func newRequestView(p coordinator.Process, tok token.Token, since time.Time, id, metadata string) *requestView {
	return &requestView{p.Node, p.Client, p.Instance, tok, since.UTC(), id, binary(id), metadata, binary(metadata), p}
}

func newLockView(key string, group int, h *coordinator.Holder, waiters int) lockView {
	v := lockView{Key: key, KeyBase64: binary(key), Group: group, Waiters: waiters}
	if h != nil {
		v.Holder = newRequestView(h.Process, h.Token, h.Since, h.RequestID, h.Metadata)
	}
	return v
}

func (c *cli) lockCommand() *cobra.Command {
	list := &cobra.Command{
		Use:   "list",
		Short: "List the keys that have a holder or waiters",
		Long: `List the keys that have a holder or waiters, sorted by key.

The list may be stale and is not a consistent snapshot.`,
		Example: "  palisadectl lock list --prefix invoice/",
		Args:    exactArgs(0),
	}
	prefix := list.Flags().String("prefix", "", "list only the keys with this prefix")
	list.RunE = func(cmd *cobra.Command, _ []string) error {
		return c.withClient(cmd.Context(), func(client *coordinator.Coordinator) error {
			return c.listLocks(cmd.Context(), client, *prefix)
		})
	}
	return parentCommand("lock", "List and inspect locks", list, &cobra.Command{
		Use:   "inspect KEY",
		Short: "Show a key's holder and waiters",
		Long: `Show a key's holder and its waiters in queue order.

The read is linearizable and needs a quorum. A free key is not an error.`,
		Example: "  palisadectl lock inspect invoice/42 -o json | jq -r .holder.token",
		Args:    exactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.withClient(cmd.Context(), func(client *coordinator.Coordinator) error {
				return c.inspectLock(cmd.Context(), client, args[0])
			})
		},
	})
}

func (c *cli) listLocks(ctx context.Context, client *coordinator.Coordinator, prefix string) error {
	views, err := retry(ctx, c, func(ctx context.Context) ([]lockView, error) {
		views := []lockView{}
		for k, err := range client.Keys(ctx, 0) {
			if err != nil {
				return nil, err
			}
			if strings.HasPrefix(k.Key, prefix) {
				v := newLockView(k.Key, k.Group, k.Holder, k.Waiters)
				v.TTL = k.TTL.Seconds()
				views = append(views, v)
			}
		}
		return views, nil
	})
	if err != nil {
		return err
	}
	slices.SortFunc(views, func(a, b lockView) int { return strings.Compare(a.Key, b.Key) })
	return c.print(views, func(t table) {
		t.row("KEY", "GROUP", "HOLDER", "TOKEN", "SINCE", "TTL", "WAITERS")
		for _, v := range views {
			if h := v.Holder; h != nil {
				t.row(v.Key, v.Group, h.process, h.Token, h.Since, fmt.Sprintf("%gs", v.TTL), v.Waiters)
			} else {
				t.row(v.Key, v.Group, "", "", "", "", v.Waiters)
			}
		}
	})
}

func (c *cli) inspectLock(ctx context.Context, client *coordinator.Coordinator, key string) error {
	info, err := retry(ctx, c, func(ctx context.Context) (coordinator.KeyInfo, error) { return client.Inspect(ctx, key) })
	if err != nil {
		return err
	}
	v := newLockView(key, info.Group, info.Holder, len(info.Waiters))
	v.Queue = []*requestView{}
	for _, w := range info.Waiters {
		v.Queue = append(v.Queue, newRequestView(w.Process, 0, w.Since, w.RequestID, w.Metadata))
	}
	return c.print(v, func(t table) {
		t.row("Key:", v.Key)
		t.row("Group:", v.Group)
		if h := v.Holder; h == nil {
			t.row("Holder:", "none")
		} else {
			t.row("Holder:", h.process)
			t.row("Token:", h.Token)
			t.row("Since:", h.Since)
			t.row("Request ID:", h.RequestID)
			t.row("Metadata:", h.Metadata)
		}
		t.row("Waiters:", v.Waiters)
		if v.Waiters > 0 {
			t.row()
			t.row("POSITION", "WAITER", "SINCE", "REQUEST ID", "METADATA")
		}
		for i, w := range v.Queue {
			t.row(i+1, w.process, w.Since, w.RequestID, w.Metadata)
		}
	})
}
