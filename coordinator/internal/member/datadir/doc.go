// Package datadir manages the files that identify a node in its data directory:
//
//	LOCK           locked with flock while the directory is open
//	identity.json  the [State], which is replaced atomically
//	archive-<id>/  the identity file and the data that the directory held under an earlier ID
//
// Peers admit a directory to Raft by its ID, and assume that it remembers the votes and
// log entries that it has acknowledged. Several events end that: a recovery, which abandons the
// old cluster; a rollback, in which the directory proves to be an old copy such as a restored
// backup; a log that conflicts with the leader's; corruption; and the removal or replacement of the member. Open then archives the data
// and continues as an empty directory. It draws a new ID, or the peers would go on admitting a
// voter whose log is gone. It keeps the catalog, so that the node cannot help to bootstrap a
// second cluster.
//
// There is at most one archive. A new one replaces it, unless the directory holds no replicas
// that the cluster still has. Such data is deleted instead.
package datadir
