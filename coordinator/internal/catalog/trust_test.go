package catalog

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// voterCatalog returns a catalog whose only group has a voter in each store.
func voterCatalog(directories ...StoreID) *Catalog {
	c := &Catalog{ID: 1, Version: 1, Groups: make([]Group, 1)}
	for i, dir := range directories {
		c.Members = append(c.Members, Member{ID: NodeID(i + 1), Store: dir})
		c.Groups[0].Replicas = append(c.Groups[0].Replicas, Replica{ID: ReplicaID(i + 1), Store: dir, Voter: true})
	}
	return c
}

func TestHasQuorum(t *testing.T) {
	c := voterCatalog("a", "b", "c", "learner")
	c.Groups[0].Replicas[3].Voter = false
	for name, tc := range map[string]struct {
		reports Reports
		want    bool
	}{
		"majority":          {Reports{1: {Store: "a"}, 3: {Store: "c"}}, true},
		"alone":             {Reports{1: {Store: "a"}}, false},
		"with a learner":    {Reports{1: {Store: "a"}, 4: {Store: "learner"}}, false},
		"another directory": {Reports{1: {Store: "a"}, 2: {Store: "empty"}}, false},
	} {
		require.Equal(t, tc.want, c.HasQuorum(tc.reports), name)
	}
}

func TestTrusts(t *testing.T) {
	three := voterCatalog("a", "b", "c")
	sole := voterCatalog("a")
	later := &Catalog{ID: 1, Version: 2}
	recovered := &Catalog{ID: 2, Version: 1}
	const member, unknown = true, false
	for name, tc := range map[string]struct {
		own        *Catalog
		admitted   bool
		offered    *Catalog
		quorumLost bool
		want       bool
	}{
		"joining":                   {nil, unknown, later, false, true},
		"member":                    {three, member, later, false, true},
		"member, other cluster":     {three, member, recovered, false, false},
		"unknown node":              {three, unknown, later, false, false},
		"missed turnover":           {three, unknown, later, true, true},
		"no quorum, other cluster":  {three, unknown, recovered, true, false},
		"sole voter":                {sole, unknown, later, false, true},
		"sole voter, other cluster": {sole, unknown, recovered, false, false},
	} {
		require.Equal(t, tc.want, tc.own.Trusts(tc.offered, tc.admitted, tc.quorumLost), name)
	}
}
