// Package datadir manages the files that identify a node in its data directory:
//
//	LOCK           locked with flock while the directory is open
//	identity.json  the [State], which is replaced atomically
//	archive-<id>/  the data that the directory held under an earlier ID
//
// A directory ID stands for the Raft state in the directory. When that state must no
// longer be used, Open archives it and continues as an empty directory with a new ID.
// This happens in a recovery and after a rollback.
package datadir
