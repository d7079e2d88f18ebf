// Package datadir manages a node's stores in its data directory. It changes no other entry than
// these:
//
//	palisade.lock         locked with flock while the directory is open
//	palisade.tmp/         a store that is being created or deleted
//	palisade-<n>-<id>/    a store; n rises with each new one, and id is its catalog.StoreID
//	    identity.json     the [State], which is replaced atomically
//	    raft/             the logs and snapshots of the replicas
//
// The node runs from the newest store. Peers admit it to Raft by its ID, and assume that it
// remembers the votes and log entries that it has acknowledged. Several events end that; see
// [Cause]. The node then creates another store, with a new ID, or the peers would go on admitting a
// voter whose log is gone. Unless the node has retired, the new store keeps the catalog, so that
// the node cannot help to bootstrap a second cluster.
//
// The old store stays until the catalog has no replica in it; see [Identity.DeleteOldStores]. If it
// only seemed to be corrupt, the next Open returns to it; see Identity.resumeIntactStore.
package datadir
