package raftnode

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLagMonitor_Patience(t *testing.T) {
	for election, checks := range map[time.Duration]int{
		100 * time.Millisecond: 10,
		400 * time.Millisecond: 3,
		500 * time.Millisecond: 2,
		5 * time.Second:        2,
	} {
		require.Equal(t, checks, newLagMonitor(election).patience, "election timeout %v", election)
	}
}
