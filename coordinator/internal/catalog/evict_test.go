package catalog

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/statemachine"
)

func TestApply_Evictions(t *testing.T) {
	c := &Catalog{Version: 10}
	for i, step := range []struct {
		op   Op
		name string
		err  error
		want policy.Evictions
	}{
		{OpEvict, "b", nil, policy.Evictions{Version: 11, Names: []string{"b"}}},
		{OpEvict, "a", nil, policy.Evictions{Version: 12, Names: []string{"a", "b"}}},
		{OpEvict, "a", nil, policy.Evictions{Version: 12, Names: []string{"a", "b"}}},
		{OpReadmit, "b", nil, policy.Evictions{Version: 14, Names: []string{"a"}}},
		{op: OpReadmit, name: "b", err: ErrNotFound},
		{op: OpEvict, name: "", err: ErrInvalid},
		{op: OpEvict, name: "*", err: ErrInvalid},
		{op: OpEvict, name: "billing/pod-7", err: ErrInvalid},
	} {
		next, err := c.Apply(Change{ID: uint64(i), Op: step.op, Client: step.name})
		require.ErrorIs(t, err, step.err, "step %d", i)
		if err == nil {
			require.Equal(t, step.want, next.Access.Evictions, "step %d", i)
		}
		c = next
	}

	delayed, err := c.Apply(Change{ID: 0, Op: OpEvict, Client: "b"})
	require.NoError(t, err)
	require.Same(t, c, delayed, "a copy of the first request has undone the readmission")
}

func TestApply_EvictionsAreBounded(t *testing.T) {
	c := &Catalog{}
	var err error
	for i := range statemachine.MaxEvicted {
		c, err = c.Apply(Change{Op: OpEvict, Client: fmt.Sprint(i)})
		require.NoError(t, err)
	}
	require.True(t, c.Access.Valid())
	_, err = c.Apply(Change{Op: OpEvict, Client: "more"})
	require.ErrorIs(t, err, ErrInvalid)
}

func TestInheritAccess_KeepsNewestEvictions(t *testing.T) {
	cluster := func(generation uint64, names ...string) *Catalog {
		return &Catalog{Settings: Settings{Generation: generation}, Access: policy.Rules{Evictions: policy.Evictions{Version: 50, Names: names}}}
	}
	var recovered Catalog
	recovered.inheritAccess(oldClusters{cluster(1, "a", "readmitted"), cluster(2, "a", "b")})
	require.Equal(t, policy.Evictions{Version: 1, Names: []string{"a", "b"}}, recovered.Access.Evictions)
}
