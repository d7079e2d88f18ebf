// Package raftlog implements Dragonboat's log store (raftio.ILogDB) on Pebble.
// All replicas of a node share one database and one write-ahead log (WAL). Unlike
// Dragonboat's default store, it does not sync when only the commit index
// changes.
//
// For each replica, the store holds the log entries, the hard state (term, vote
// and commit index), the latest snapshot's metadata and the bootstrap record, in which
// Dragonboat notes the replica's initial members. A batch in this package is a Pebble
// write batch.
//
// # Invariants
//
//  1. Each call writes one batch. A crash leaves a prefix of the batches that
//     includes every synced batch. All writes are synced before they return,
//     except RemoveEntriesTo and updates that change only the commit index.
//  2. A replica has exactly the entries in (removed, last], where removed is the index
//     up to which its log was truncated, and removed <= last.
//     Both bounds are stored, not derived from a scan. Overwriting an entry
//     deletes all later entries in the same batch.
//  3. snapshot <= commit <= last. Saving a snapshot raises the commit index to
//     the snapshot's index in the same batch.
//  4. A replica's term never decreases.
//
// An update that would violate an invariant writes nothing and returns
// ErrInvalidUpdate. Any log store error stops the node's replicas.
//
// # Unsynced writes
//
// The commit index is volatile state in Raft: a replica relearns it from the
// leader or by becoming leader. It must not point beyond the log. A crash cannot
// cause that, because a commit index is never written before the entries that it
// covers, and a crash loses only the last batches. At startup
// Dragonboat requires only invariant 3 and a log that continues from the snapshot.
//
// Before a crash, the state machine may have applied entries beyond the stored
// commit index. The same is true with Dragonboat's own store, because Dragonboat
// applies entries before it saves the commit index. It never applies an unsaved
// entry, so it applies the same entries when they commit again. No Raft message
// promises a durable commit index, and votes and append responses are sent only
// after their batch is synced.
//
// Entries are removed only after a snapshot that covers them is synced. If a
// crash brings them back, Dragonboat ignores them.
//
// # Format
//
// Numbers in the boxes are lengths in bytes. Integers are big-endian, so keys
// sort by group, replica, kind and index. The files in testdata/golden pin the
// format.
//
//	Format record, synced before any other write.
//	+------+          +---------------------+-----------+
//	| 0x00 |    ->    | magic "PALRAFTL" 8  | version 2 |
//	+------+          +---------------------+-----------+
//
//	Bootstrap record.
//	+------+---------+-----------+------+          +------------------+
//	| 0x01 | group 8 | replica 8 | 0x01 |    ->    | raftpb.Bootstrap |
//	+------+---------+-----------+------+          +------------------+
//
//	Status: the hard state and the log bounds.
//	+------+---------+-----------+------+          +--------+--------+----------+-----------+--------+
//	| 0x01 | group 8 | replica 8 | 0x02 |    ->    | term 8 | vote 8 | commit 8 | removed 8 | last 8 |
//	+------+---------+-----------+------+          +--------+--------+----------+-----------+--------+
//
//	Metadata of the latest snapshot.
//	+------+---------+-----------+------+          +-----------------+
//	| 0x01 | group 8 | replica 8 | 0x03 |    ->    | raftpb.Snapshot |
//	+------+---------+-----------+------+          +-----------------+
//
//	Log entry.
//	+------+---------+-----------+------+---------+          +--------------+
//	| 0x01 | group 8 | replica 8 | 0x04 | index 8 |    ->    | raftpb.Entry |
//	+------+---------+-----------+------+---------+          +--------------+
//
// The raftpb types use Dragonboat's encoding. In addition to Pebble's checksums,
// every value is validated when it is read.
//
// The file pebbleutil.SyncedFile records how much of the WALs and the manifest was synced. [Verify]
// uses it to tell a lost or damaged end of one from a write that a crash interrupted.
//
// # Disk errors
//
// The first failed write, sync, flush or compaction is permanent, and so is a corrupt table. The
// store then writes nothing more and closes itself, and all calls return an error that contains
// the directory and the cause. The directory is left as after a crash.
//
// # Concurrency
//
// Methods are safe for concurrent use, provided that only one SaveRaftState call
// at a time writes a given replica, as package raftnode guarantees.
// Batches that arrive during a sync share the next one (group commit).
package raftlog
