package dashboard

import (
	"context"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
)

const (
	// maxHits is how many keys a search finds.
	maxHits = 100
	// maxSearches is how many searches there are at a time: one that goes over the
	// keys, and those that wait for it.
	maxSearches = 8
	// searchStep is how many keys a search looks at before it looks whether somebody
	// still wants to know.
	searchStep = 256
)

// searches lets one search at a time go over all keys, and turns away what would wait
// for long. The page itself does not wait for them.
type searches struct {
	places chan struct{} // has room for searchesMax
	turn   chan struct{} // has room for one
}

func newSearches() searches {
	return searches{make(chan struct{}, maxSearches), make(chan struct{}, 1)}
}

// begin waits for a search's turn, and returns what ends it; nil if there are too many,
// or ctx has ended.
func (s *searches) begin(ctx context.Context) (end func()) {
	select {
	case s.places <- struct{}{}:
	default:
		return nil
	}
	select {
	case s.turn <- struct{}{}:
		return func() {
			<-s.turn
			<-s.places
		}
	case <-ctx.Done():
		<-s.places
		return nil
	}
}

// hits looks for the keys that begin with a text, until ctx ends. It returns false if
// there are too many searches.
func (d *Dashboard) hits(ctx context.Context, now time.Time, c *coordinator.Coordinator, prefix string) (Hits, bool) {
	h := Hits{Prefix: prefix, Keys: []Key{}}
	end := d.searches.begin(ctx)
	if end == nil {
		return h, false
	}
	defer end()
	looked := 0
	for k := range c.Keys(context.TODO(), headOfLine) {
		if looked++; looked%searchStep == 0 && ctx.Err() != nil {
			break
		}
		if !strings.HasPrefix(k.Key, prefix) {
			continue
		}
		if len(h.Keys) == maxHits {
			h.More = true
			break
		}
		h.Keys = append(h.Keys, d.key(k, now))
	}
	return h, true
}
