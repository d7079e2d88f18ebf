package catalog

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
)

func setPolicy(id uint64, name string, lock ...string) Change {
	return Change{ID: id, Op: OpSetPolicy, Client: name, Policy: &policy.Policy{Name: name, Lock: lock}}
}

func mustApply(t *testing.T, c *Catalog, changes ...Change) *Catalog {
	t.Helper()
	for _, ch := range changes {
		var err error
		c, err = c.Apply(ch)
		require.NoError(t, err)
	}
	return c
}

func TestAccess_Changes(t *testing.T) {
	c := mustApply(t, newCluster(t, 1, 3, 1, 0).Catalog, setPolicy(1, "app", "a"))
	stored, err := Decode(c.Encode())
	require.NoError(t, err)
	require.Equal(t, []string{"a"}, stored.Access.For("app").Lock)

	// Request 2 has no effect at first. Its delayed copy must not undo request 3.
	c = mustApply(t, c, setPolicy(2, "app", "a"), setPolicy(3, "app"))
	require.Same(t, c, mustApply(t, c, setPolicy(2, "app", "a")))

	deletion := Change{ID: 4, Op: OpDeletePolicy, Client: "app"}
	c = mustApply(t, c, deletion, deletion)
	require.Nil(t, c.Access.For("app"))
	deletion.ID++
	_, err = c.Apply(deletion)
	require.ErrorIs(t, err, ErrNotFound)

	for _, ch := range []Change{
		setPolicy(6, ""),
		setPolicy(6, "app", "\xff"),
		{Op: OpSetPolicy, Client: "app"},
		{Op: OpSetPolicy, Client: "app", Policy: &policy.Policy{Name: "other"}},
		{Op: OpDeletePolicy, Client: "app", Node: 1},
		{Op: OpRemove, Client: "app", Node: 1},
	} {
		_, err := c.Apply(ch)
		require.ErrorIs(t, err, ErrInvalid, "%+v", ch)
	}
}

func TestAccess_SurvivesRecovery(t *testing.T) {
	// Node 1 is behind node 2. Node 3 belongs to another cluster, which has a higher generation.
	s := healthySurvey(t, 3, 0)
	s[0].Catalog = mustApply(t, s[0].Catalog, setPolicy(1, "a", "old"), setPolicy(2, "b", "old"))
	s[1].Catalog = mustApply(t, s[0].Catalog, setPolicy(3, "a", "new"))
	s[2].Catalog = mustApply(t, s[2].Catalog, setPolicy(1, "b", "other"))
	s[2].Catalog.ID++
	s[2].Catalog.Generation++
	r := mustPlan(t, s, RecoveryRequest{})
	c, err := propose(r, s.commit(r, 1, 2, 3))
	require.NoError(t, err)
	require.Equal(t, []policy.Policy{{Name: "a", Lock: []string{"new"}}, {Name: "b", Lock: []string{"other"}}}, c.Access.Policies)
}

func TestEnforcedBy(t *testing.T) {
	c := mustApply(t, newCluster(t, 1, 3, 1, 0).Catalog, setPolicy(1, "app", "a"))
	m := c.Members[0]
	previous := c.Version - 1
	for name, tc := range map[string]struct {
		report Report
		want   bool
	}{
		"earlier version": {Report{Store: m.Store, Cluster: c.ID, Enforced: previous}, false},
		"same version":    {Report{Store: m.Store, Cluster: c.ID, Enforced: c.Version}, true},
		"later version":   {Report{Store: m.Store, Cluster: c.ID, Enforced: c.Version + 1}, true},
		"other directory": {Report{Store: "other", Cluster: c.ID, Enforced: previous}, true},
		"other cluster":   {Report{Store: m.Store, Cluster: c.ID + 1, Enforced: previous}, true},
	} {
		require.Equal(t, tc.want, c.EnforcedBy(Reports{m.ID: tc.report}), name)
	}
}
