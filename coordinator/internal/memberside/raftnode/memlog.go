package raftnode

import "github.com/lni/dragonboat/v4/raftpb"

// Dragonboat keeps a replica's recent entries in memory, and trims that log up to
// UpdateCommit.LastApplied at the end of each step. Whenever that leaves at most one entry, it
// allocates a new array of 40 KiB. A caller that makes one request at a time would cause that for
// every entry on every replica, and the garbage collector of the host program would pay for it.
//
// Dragonboat reads the field after SaveRaftState has returned, and skips the trim if it is zero.
// It uses the field for nothing else.

// The in-memory log is trimmed once it has grown by this many entries or bytes of commands. An idle
// replica retains at most that much. Dragonboat's array has room for 416 entries.
const (
	trimEntries = 256
	trimBytes   = 64 << 10
)

// memoryLogTrimmer decides in which steps Dragonboat trims the in-memory log of a replica. It is
// used only by the replica's step worker.
type memoryLogTrimmer struct {
	entries, bytes int    // saved since a trim last became due
	through        uint64 // the last index at that time; 0 once the log has been trimmed up to it
}

// step counts the entries of a saved update, and clears u.UpdateCommit.LastApplied unless a trim is
// due.
//
// A trim stays due until the entries that caused it have been applied. Suppose that it lasted for
// one step only:
//
//  1. The replica saves a large entry. The trim in that step leaves it, because it is not applied.
//  2. The replica applies it, and becomes idle.
//  3. The entry stays in memory, and counts against logBytes, until others have filled the limit.
func (t *memoryLogTrimmer) step(u *raftpb.Update) {
	for i := range u.EntriesToSave {
		t.entries++
		t.bytes += len(u.EntriesToSave[i].Cmd)
	}
	if t.entries >= trimEntries || t.bytes >= trimBytes {
		last := u.EntriesToSave[len(u.EntriesToSave)-1]
		*t = memoryLogTrimmer{through: last.Index}
	}
	switch {
	case t.through == 0:
		u.UpdateCommit.LastApplied = 0
	case u.UpdateCommit.LastApplied >= t.through:
		t.through = 0
	}
}
