package router

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
)

// muteFirstStream makes node 1 accept its first stream and send empty frames on it, but never
// answer.
func (f *fixture) muteFirstStream() {
	f.kill(1)
	var muted atomic.Bool
	f.listeners[1] = f.Hosts[1].Listen(f, f.network, func(request *netstream.Request) {
		if muted.Swap(true) {
			f.servers[1].Serve(request)
			return
		}
		stream, err := request.Accept(wire.Encode(wire.Welcome{Cluster: f.Config}))
		for err == nil {
			_, err = stream.Receive(wire.MaxRequestBytes, nil)
		}
	})
}

func TestRoute_MemberThatNeverAnswers(t *testing.T) {
	for name, tc := range map[string]struct {
		othersRun bool
		within    time.Duration
	}{
		"uses_another_member": {othersRun: true, within: election},
		"dials_again":         {within: 30 * election},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.muteFirstStream()
				if !tc.othersRun {
					f.kill(2, 3)
				}
				ctx, cancel := context.WithTimeout(f.Context(), tc.within)
				defer cancel()
				f.start("n1:1")
				route := f.router.routes[0]
				_, err := route.Query(ctx, protocol.Query{Linearizable: true})
				f.is(err, nil)
				equal(f, "uses node 1", route.Status().Via == 1, !tc.othersRun)
			})
		})
	}
}
