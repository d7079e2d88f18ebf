package multigroup

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDecide(t *testing.T) {
	tests := []struct {
		name    string
		parts   []State
		overdue bool
		keep    int
		early   bool
	}{
		{name: "no answer", parts: []State{Pending, Pending, Pending}, keep: 3},
		{name: "granted in order", parts: []State{Granted, Granted, Pending}, keep: 3},
		{name: "all granted", parts: []State{Granted, Granted, Granted}, keep: 3},
		{name: "granted early", parts: []State{Granted, Pending, Granted}, keep: 3, early: true},
		{name: "first conflicts", parts: []State{Conflict, Granted, Pending}, keep: 1},
		{name: "middle conflicts", parts: []State{Granted, Conflict, Granted}, keep: 2},
		{name: "last conflicts", parts: []State{Granted, Granted, Conflict}, keep: 3},
		{name: "two conflict", parts: []State{Granted, Conflict, Granted, Conflict}, keep: 2},
		{name: "conflict after a pending part", parts: []State{Pending, Conflict, Granted}, keep: 2},
		{name: "conflict after an early part", parts: []State{Pending, Granted, Conflict, Granted}, keep: 3, early: true},
		{name: "overdue", parts: []State{Granted, Pending, Pending, Granted}, overdue: true, keep: 2},
		{name: "overdue before a conflict", parts: []State{Pending, Granted, Conflict}, overdue: true, keep: 1},
		{name: "overdue without an early part", parts: []State{Granted, Pending, Pending}, overdue: true, keep: 3},
		{name: "overdue but all granted", parts: []State{Granted, Granted}, overdue: true, keep: 2},
	}
	for _, tc := range tests {
		t.Run(tc.name, func(t *testing.T) {
			keep, early := Decide(tc.parts, tc.overdue)
			require.Equal(t, tc.keep, keep)
			require.Equal(t, tc.early, early)
		})
	}
}
