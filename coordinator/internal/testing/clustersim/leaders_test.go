package clustersim

import (
	"context"
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/coordinator/admin"
)

// checkSharedLeaders checks that groups with the same voters come to have the same leader.
func (r *run) checkSharedLeaders() {
	var split error // the last one found, because the final attempt may only time out
	r.eventually("give each replica set one leader", func(ctx context.Context) error {
		info, err := admin.Describe(ctx, r.admin.process.Coordinator)
		if err != nil {
			return errors.Join(err, split)
		}
		first := map[string]admin.Group{} // of each replica set
		for _, g := range info.Groups {
			if g.Leader == 0 {
				return fmt.Errorf("group %d has no leader", g.Group)
			}
			set := fmt.Sprint(g.Voters)
			other, ok := first[set]
			if !ok {
				first[set] = g
			} else if other.Leader != g.Leader {
				split = fmt.Errorf("groups %d and %d have the voters %s, but the leaders %d and %d", other.Group, g.Group, set, other.Leader, g.Leader)
				return split
			}
		}
		if r.size > 1 && len(first) < len(info.Groups) {
			r.reached.add("shared leaders checked", 1)
		}
		return nil
	})
}
