package deadlock

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestKeepParts(t *testing.T) {
	tests := []struct {
		name    string
		parts   []PartState
		overdue bool
		keep    int
		early   bool
	}{
		{name: "no answer", parts: []PartState{PartPending, PartPending, PartPending}, keep: 3},
		{name: "granted in order", parts: []PartState{PartGranted, PartGranted, PartPending}, keep: 3},
		{name: "all granted", parts: []PartState{PartGranted, PartGranted, PartGranted}, keep: 3},
		{name: "granted early", parts: []PartState{PartGranted, PartPending, PartGranted}, keep: 3, early: true},
		{name: "first conflicts", parts: []PartState{PartConflict, PartGranted, PartPending}, keep: 1},
		{name: "middle conflicts", parts: []PartState{PartGranted, PartConflict, PartGranted}, keep: 2},
		{name: "last conflicts", parts: []PartState{PartGranted, PartGranted, PartConflict}, keep: 3},
		{name: "two conflict", parts: []PartState{PartGranted, PartConflict, PartGranted, PartConflict}, keep: 2},
		{name: "conflict after a pending part", parts: []PartState{PartPending, PartConflict, PartGranted}, keep: 2},
		{name: "conflict after an early part", parts: []PartState{PartPending, PartGranted, PartConflict, PartGranted}, keep: 3, early: true},
		{name: "overdue", parts: []PartState{PartGranted, PartPending, PartPending, PartGranted}, overdue: true, keep: 2},
		{name: "overdue before a conflict", parts: []PartState{PartPending, PartGranted, PartConflict}, overdue: true, keep: 1},
		{name: "overdue without an early part", parts: []PartState{PartGranted, PartPending, PartPending}, overdue: true, keep: 3},
		{name: "overdue but all granted", parts: []PartState{PartGranted, PartGranted}, overdue: true, keep: 2},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			keep, early := KeepParts(tc.parts, tc.overdue)
			require.Equal(t, tc.keep, keep)
			require.Equal(t, tc.early, early)
		})
	}
}
