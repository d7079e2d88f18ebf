package raftlog

import (
	"bytes"
	"cmp"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// Verify reads all of the closed store under Dragonboat's directory dir without changing it, and
// reports whether there is one. It also returns the latest snapshot of each replica that has one.
// Errors are those of Factory.Create.
func Verify(dir string, opts Options) (exists bool, snapshots []raftpb.Snapshot, err error) {
	fsys := cmp.Or(opts.FS, pebbleutil.PrivateFS)
	path := fsys.PathJoin(dir, DirName)
	err = checkPebbleFormat(fsys, path)
	if err == nil {
		exists, err = pebbleutil.Verify(fsys, path, ErrCorrupt, func(db *pebble.DB) (err error) {
			s := &Store{dir: path, db: db, failure: pebbleutil.NewHealth("log store", path, ErrCorrupt, nil)}
			snapshots, err = s.snapshots()
			return err
		})
	}
	if err != nil {
		return false, nil, fmt.Errorf("verify log store %s: %w", path, wrapLocked(err))
	}
	return exists, snapshots, nil
}

// snapshots returns none for a store of another format, whose records would only look corrupt.
// Factory.Create rejects such a store.
func (s *Store) snapshots() (snapshots []raftpb.Snapshot, err error) {
	format, _, err := pebbleutil.Get(s.db, []byte{spaceFormat})
	if err != nil || !bytes.Equal(format, formatValue()) {
		return nil, err
	}
	replicas, err := s.ListNodeInfo()
	if err != nil {
		return nil, err
	}
	for _, r := range replicas {
		snapshot, err := s.GetSnapshot(r.ShardID, r.ReplicaID)
		if err != nil {
			return nil, err
		}
		if snapshot.Index > 0 {
			snapshots = append(snapshots, snapshot)
		}
	}
	return snapshots, nil
}
