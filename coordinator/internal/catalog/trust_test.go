package catalog

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// voterCatalog returns a catalog whose only group has a voter in each directory.
func voterCatalog(directories ...DirectoryID) *Catalog {
	c := &Catalog{ID: 1, Version: 1, Groups: make([]Group, 1)}
	for i, dir := range directories {
		c.Members = append(c.Members, Member{ID: NodeID(i + 1), Directory: dir})
		c.Groups[0].Replicas = append(c.Groups[0].Replicas, Replica{ID: ReplicaID(i + 1), Directory: dir, Voter: true})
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
		"majority":          {Reports{1: {Directory: "a"}, 3: {Directory: "c"}}, true},
		"alone":             {Reports{1: {Directory: "a"}}, false},
		"with a learner":    {Reports{1: {Directory: "a"}, 4: {Directory: "learner"}}, false},
		"another directory": {Reports{1: {Directory: "a"}, 2: {Directory: "empty"}}, false},
	} {
		require.Equal(t, tc.want, c.HasQuorum(tc.reports), name)
	}
}

func TestTrusts(t *testing.T) {
	three := voterCatalog("a", "b", "c")
	three.Removed = []NodeID{4}
	sole := voterCatalog("a")
	later := &Catalog{ID: 1, Version: 2}
	recovered := &Catalog{ID: 2, Version: 1}
	member := Sender{Node: 2, Admitted: true}
	unknown := Sender{Node: 9}
	for name, tc := range map[string]struct {
		own        *Catalog
		from       Sender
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
		"removed":                   {three, Sender{Node: 4}, later, true, false},
		"sole voter":                {sole, unknown, later, false, true},
		"sole voter, other cluster": {sole, unknown, recovered, false, false},
	} {
		require.Equal(t, tc.want, tc.own.Trusts(tc.from, tc.offered, tc.quorumLost), name)
	}
}

func TestRemoved_BoundedAndClearedByAdd(t *testing.T) {
	const first = 10
	c := voterCatalog("a", "b", "c")
	apply := func(ch Change) {
		var err error
		c, err = c.Apply(ch, nil)
		require.NoError(t, err)
		c = c.Plan(nil, Times{})
	}
	for node := NodeID(first); node <= first+MaxRemoved; node++ {
		apply(Change{Op: OpAdd, Node: node, Address: "new:1"})
		apply(Change{Op: OpRemove, Node: node})
		require.True(t, c.WasRemoved(node))
	}
	require.Len(t, c.Removed, MaxRemoved)
	require.False(t, c.WasRemoved(first))

	before := c
	apply(Change{Op: OpAdd, Node: first + 1, Address: "new:1"})
	_, listed := c.Member(first + 1)
	require.True(t, listed)
	require.False(t, c.WasRemoved(first+1))
	require.True(t, before.WasRemoved(first+1), "a catalog is immutable")
}

func TestYields(t *testing.T) {
	own := voterCatalog("a", "b", "c")
	own.Generation = 1
	own.Created = 10
	quorum := Report{Directory: "x", Connected: []DirectoryID{"y"}}
	for name, tc := range map[string]struct {
		generation uint64
		created    int64
		theirs     Report
		want       bool
	}{
		"later generation":   {2, 11, quorum, true},
		"earlier generation": {0, 9, quorum, false},
		"earlier bootstrap":  {1, 9, quorum, true},
		"later bootstrap":    {1, 11, quorum, false},
		"higher ID":          {1, 10, quorum, false},
		"no quorum":          {2, 9, Report{Directory: "x", Connected: []DirectoryID{"a"}}, false},
	} {
		other := voterCatalog("x", "y", "z")
		other.ID = 2
		other.Generation = tc.generation
		other.Created = tc.created
		require.Equal(t, tc.want, own.Yields(other, tc.theirs), name)
		require.NotEqual(t, own.Supersedes(other), other.Supersedes(own), name)
	}
}
