package raftnode

import (
	"testing"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"
)

// trimmedTo passes a step to trimmer, and returns the index up to which Dragonboat would then trim
// its log, or 0.
func trimmedTo(trimmer *memoryLogTrimmer, applied uint64, saved ...raftpb.Entry) uint64 {
	u := raftpb.Update{EntriesToSave: saved, UpdateCommit: raftpb.UpdateCommit{LastApplied: applied}}
	trimmer.step(&u)
	return u.UpdateCommit.LastApplied
}

func TestMemoryLogTrimmer_SmallEntries(t *testing.T) {
	var trimmer memoryLogTrimmer
	var trims []uint64
	for index := uint64(1); index <= 2*trimEntries+10; index++ {
		if to := trimmedTo(&trimmer, index-1, raftpb.Entry{Index: index}); to != 0 {
			trims = append(trims, to)
		}
	}
	require.Equal(t, []uint64{trimEntries - 1, trimEntries, 2*trimEntries - 1, 2 * trimEntries}, trims)
}

func TestMemoryLogTrimmer_LargeEntryIsTrimmedOnceApplied(t *testing.T) {
	var trimmer memoryLogTrimmer
	require.EqualValues(t, 8, trimmedTo(&trimmer, 8, raftpb.Entry{Index: 10, Cmd: make([]byte, trimBytes)}))
	require.EqualValues(t, 9, trimmedTo(&trimmer, 9))
	require.EqualValues(t, 10, trimmedTo(&trimmer, 10))
	require.Zero(t, trimmedTo(&trimmer, 11, raftpb.Entry{Index: 11}))
}
