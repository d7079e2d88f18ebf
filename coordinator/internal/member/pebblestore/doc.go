// Package pebblestore persists a node's lock state machines in one Pebble
// database.
//
// A [ReplicaState] holds the opaque key-value records of one replica. Package raftnode
// periodically commits the records that Raft entries have changed. A commit here is an
// atomic write to Pebble, not a Raft commit. Pebble's own write-ahead log is disabled,
// because a restart replays the Raft log. Commits are therefore not guaranteed to be
// durable until [Store.Flush], which must precede any truncation of the Raft log.
//
// A snapshot travels as an image, which is a checksummed sequence of its records. An image
// can be too large for one batch, and a crash must not leave a mix of old and new records.
// So records are stored under a generation number. Restoring an image writes a new
// generation and then atomically makes it current.
//
// # Invariants
//
//  1. Commits are atomic. A crash leaves a prefix of them that includes every
//     commit that returned before the last successful Flush began. This holds
//     without Pebble's write-ahead log because memtables are flushed in order,
//     each flush is one synced manifest edit, and no batch spans two memtables.
//  2. A replica has at most one current generation, and no other is read. A
//     generation becomes current in the batch of its first commit, or after its
//     whole snapshot image has been verified.
//  3. Generation numbers are not reused while the store is open. Open deletes
//     generations that are not current.
//  4. [ReplicaState.Remove] leaves a removal marker, which is never deleted.
//
// # Failures
//
// The first failed flush or compaction is permanent, and so is a corrupt table. The store then
// writes nothing more and closes itself, and all calls return an error that contains the
// directory and the cause. The directory is left as after a crash.
//
// The directory lock does not detect two stores that reach one directory through
// different mounts.
//
// # Key format
//
// Decimal numbers in the boxes are lengths in bytes, so "version 2" is a two-byte
// field. Integers are big-endian, so keys sort by kind, group, replica and
// generation. The files in testdata/golden pin the key and image formats.
//
//	Format record, written first.
//	+------+          +---------------------+-------------+
//	| 0x00 |    ->    | magic "PALISADE" 8  | version 2   |
//	+------+          +---------------------+-------------+
//
//	Current generation of a replica.
//	+------+---------+-----------+          +----------------+
//	| 0x01 | group 8 | replica 8 |    ->    |  generation 8  |
//	+------+---------+-----------+          +----------------+
//
//	Removal marker.
//	+------+---------+-----------+
//	| 0x02 | group 8 | replica 8 |    ->    (empty)
//	+------+---------+-----------+
//
//	State machine record.
//	+------+---------+-----------+----------------+------------+          +--------------+
//	| 0x03 | group 8 | replica 8 |  generation 8  | record key |    ->    | record value |
//	+------+---------+-----------+----------------+------------+          +--------------+
//
// # Snapshot image format
//
// Records appear in strictly increasing key order. Nothing follows the trailer.
//
//	Header
//	+--------------------+-----------+
//	| magic "PALIMAGE" 8 | version 2 |
//	+--------------------+-----------+
//
//	Record (zero or more)
//	+------+--------------+----------------+-----+-------+
//	| 0x01 | key length 2 | value length 4 | key | value |
//	+------+--------------+----------------+-----+-------+
//
//	Trailer
//	+------+-----------+-------------+
//	| 0x00 | records 8 | checksum 4  |
//	+------+-----------+-------------+
//
// The checksum is the CRC-32C of all preceding bytes, including the header.
//
// # Concurrency
//
// All methods are safe for concurrent use. Commit, Restore and Remove are
// serialized per replica.
package pebblestore
