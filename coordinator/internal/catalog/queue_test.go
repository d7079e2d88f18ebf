package catalog

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// mostChanging returns the highest number of changing groups on any member.
func (c *cluster) mostChanging() (most int) {
	for _, m := range c.Members {
		most = max(most, count(c.Groups, func(g Group) bool {
			_, hosted := g.In(m.Directory)
			return hosted && g.Changing()
		}))
	}
	return most
}

func TestQueueChanges_LimitsEachMember(t *testing.T) {
	for name, tc := range map[string]struct {
		members int
		change  func(*cluster)
	}{
		"replace": {3, func(c *cluster) {
			c.startEmpty(3)
			require.NoError(t, c.change(Change{Op: OpReplace, Node: 3}))
		}},
		"remove": {4, func(c *cluster) { require.NoError(t, c.change(Change{Op: OpRemove, Node: 4})) }},
		"grow": {1, func(c *cluster) {
			c.join(2)
			c.join(3)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			c := newCluster(t, 1, tc.members, 3*maxChangingGroups, 3)
			tc.change(c)
			most := c.mostChanging()
			for c.round() {
				most = max(most, c.mostChanging())
			}
			require.Equal(t, maxChangingGroups, most)
			c.checkConverged()
		})
	}
}

// Node 4 dies during its replacement. The groups that wait for it must not delay that of node 5.
func TestQueueChanges_SkipsBlockedGroups(t *testing.T) {
	c := newCluster(t, 1, 5, 3*maxChangingGroups, 0)
	c.startEmpty(4)
	require.NoError(t, c.change(Change{Op: OpReplace, Node: 4}))
	c.plan()
	delete(c.up, 4)
	c.settle()
	require.Equal(t, maxChangingGroups, c.mostChanging(), "a change that cannot proceed stays queued")

	dir := c.startEmpty(5).Directory
	require.NoError(t, c.change(Change{Op: OpReplace, Node: 5}))
	c.settle()
	require.Empty(t, c.ReadyProblem(5, dir))
}
