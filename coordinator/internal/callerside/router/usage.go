package router

import (
	"context"
	"sync"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

// ClientConnections asks every member for the connections of its clients. It returns when all have
// responded or ctx is done, with the responses so far. Connected must be true.
func (r *Router) ClientConnections(ctx context.Context) []protocol.Connections {
	var (
		wg  sync.WaitGroup
		mu  sync.Mutex
		all []protocol.Connections
	)
	for id := range r.latest.Load().Members {
		wg.Go(func() {
			member, err := r.reach(ctx, id)
			if err != nil {
				return
			}
			result, err := member.Admin(ctx, protocol.AdminRequest{ReadConnections: true})
			if err != nil {
				return
			}
			mu.Lock()
			defer mu.Unlock()
			all = append(all, result.Connections...)
		})
	}
	wg.Wait()
	return all
}
