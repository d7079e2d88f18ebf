package host

import (
	"cmp"
	"context"
	"strings"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// Controls returns the test controls for the node. kill becomes Controls.Kill.
func (h *Host) Controls(kill func() error) hooks.Controls {
	node := func() *raftnode.Node { return h.current.Load().raft.node() }
	groups := func() int {
		if c := h.current.Load().id.State().Catalog; c != nil {
			return len(c.Groups)
		}
		return 0
	}
	return hooks.Controls{
		Kill:   kill,
		Groups: groups,
		Group:  func(key string) int { return int(protocol.GroupOf(key, cmp.Or(groups(), h.cfg.Bootstrap.Groups))) },
		Leader: func(group int) (leader, term uint64) {
			info := node().Leader(statemachine.GroupID(group))
			return uint64(info.Leader), info.Term
		},
		Dump: func(group int) (index uint64, dump string, err error) {
			var b strings.Builder
			viewErr := node().View(statemachine.GroupID(group), func(m *statemachine.Machine) {
				index, err = uint64(m.Meta().Applied), m.Dump(&b)
			})
			return index, b.String(), cmp.Or(viewErr, err)
		},
		CatchUp: func(ctx context.Context) error {
			for group := statemachine.GroupID(1); int(group) <= groups(); group++ {
				for h.HasReplica(group) { // a membership change may delete it meanwhile
					_, err := h.Query(ctx, group, protocol.Query{Linearizable: true})
					if err == nil {
						break
					}
					if h.ctx.Err() != nil || !wait.Sleep(ctx, h.current.Load().loops.retryDelay) {
						return err
					}
				}
			}
			return nil
		},
		TransferLeadership: func(group int, to uint64) error {
			return node().Transfer(statemachine.GroupID(group), statemachine.NodeID(to))
		},
		Stats: func(group int) hooks.Stats {
			s := node().Stats(statemachine.GroupID(group))
			return hooks.Stats{
				LeaderChanges: s.LeaderChanges, EarlyCampaigns: s.EarlyCampaigns, ExpiriesProposed: s.ExpireProposed,
				SnapshotsInstalled: s.SnapshotsInstalled, SnapshotsCreated: s.SnapshotsCreated,
			}
		},
	}
}
