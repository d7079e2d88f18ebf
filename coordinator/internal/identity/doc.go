// Package identity manages the files that identify a node in its data directory:
//
//	LOCK           locked with flock while the directory is open
//	identity.json  format version, node ID, directory ID and bootstrap config;
//	               rewritten only by a migration
//	incarnation    decimal start counter; incremented and synced before use
//	peers.json     each peer's directory ID and latest incarnation, and whether
//	               this directory has been admitted
//	format1/       the previous contents of a migrated directory
//
// All members must have the same bootstrap config. Its hash is the cluster ID, so
// nodes with different configs cannot communicate.
package identity
