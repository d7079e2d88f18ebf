package dashboard

import (
	"context"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

// maxAsk is how long a group may take to answer.
const maxAsk = 5 * time.Second

// keyView tells of one key what this node's replica knows, or, with ask, the group.
func (d *Dashboard) keyView(ctx context.Context, key string, page int, ask bool) KeyView {
	now := time.Now()
	v := KeyView{At: now.UTC(), Key: d.key(coordinator.KeyState{Key: key}, now), Page: 1, Pages: 1}
	w := d.watched.Load()
	if w == nil {
		v.Problem = "the node is not open yet"
		return v
	}
	if ask {
		ctx, cancel := context.WithTimeout(ctx, maxAsk)
		defer cancel()
		if _, err := w.node.Inspect(ctx, key); err != nil {
			v.Problem = "the group gave no answer, so this is what this node's replica knows: " + err.Error()
		} else {
			v.Asked = true
		}
		now = time.Now()
		v.At = now.UTC()
	}
	// After the answer: the replica had to catch up for it, and knows the lease's times.
	state, taken, err := w.node.InspectLocal(context.TODO(), key, max(1, page)*waitersShown)
	if err != nil {
		v.Problem = err.Error()
		return v
	}
	v.Pages = max(1, (state.Waiters+waitersShown-1)/waitersShown)
	v.Page = min(max(1, page), v.Pages)
	from := min((v.Page-1)*waitersShown, len(state.Queue))
	state.Queue = state.Queue[from:min(from+waitersShown, len(state.Queue))]
	v.Taken, v.Key = taken, d.key(state, now)
	v.Queue = d.line(state.Queue, from+1, now)
	return v
}
