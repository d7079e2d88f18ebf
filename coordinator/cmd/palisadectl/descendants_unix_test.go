//go:build unix

package main

import (
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDescendants_Scan(t *testing.T) {
	table := []process{
		{pid: 1, parent: 0, group: 1},
		{pid: 2, parent: 12, group: 2},   // its ID is lower than its parent's
		{pid: 6, parent: 1, group: 5},    // the caller, whose group has lost its leader
		{pid: 10, parent: 6, group: 10},  // the root
		{pid: 11, parent: 10, group: 11}, // the command
		{pid: 12, parent: 11, group: 12}, // in a new group
		{pid: 14, parent: 10, group: 13}, // after a double fork
		{pid: 15, parent: 1, group: 11},  // an orphan without a subreaper
		{pid: 16, parent: 15, group: 16},
		{pid: 17, parent: 11, group: 5}, // these three have joined unrelated groups
		{pid: 18, parent: 11, group: 30},
		{pid: 19, parent: 11, group: 0},
		{pid: 20, parent: 10, group: 20}, // excluded
		{pid: 21, parent: 20, group: 21},
		{pid: 30, parent: 1, group: 30},
	}
	d := newDescendants(5)
	d.list = func() ([]process, error) { return table, nil }
	d.root = 10
	d.addGroup(11)
	d.excluded[20] = true
	require.ElementsMatch(t, []int{17, 18, 19}, d.scan())
	require.Equal(t, []int{11, 13, 12, 16, 2}, d.groups, "parents come before their children")
}

func TestListWithPS(t *testing.T) {
	if _, err := os.Stat(psPath); err != nil {
		t.Skip(err)
	}
	table, err := listWithPS(t.Context())
	require.NoError(t, err)
	require.Contains(t, table, process{pid: os.Getpid(), parent: os.Getppid(), group: syscall.Getpgrp()})
}
