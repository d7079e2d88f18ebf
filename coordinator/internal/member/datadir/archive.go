package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/internal/osutil"
)

const archivePrefix = "archive-"

// Cause says why a directory's data is archived. The values are part of the storage format.
type Cause string

// The causes.
const (
	RolledBack Cause = "rolled back" // the directory proved to be an old copy
	Recovered  Cause = "recovered"   // the node has left its cluster for a recovery
	Superseded Cause = "superseded"  // the cluster was recovered without the directory
)

// dataFiles are moved to an archive.
var dataFiles = []string{MachinesDir, RaftDir}

// successor returns the state with which the node starts: s itself, or that of an
// empty directory if the data must be archived.
func (s State) successor() State {
	next := newState(s.Cluster, s.Node)
	next.Archiving = cmp.Or(s.Archiving, s.Directory)
	c := s.Catalog
	switch {
	case c == nil:
		// Without a catalog, the directory has run no replica under this ID.
		return s
	case s.Retiring():
		return s.retire(next)
	case s.SupersededBy != nil:
		next.Catalog = s.SupersededBy
		next.Discarded = Superseded
		return next
	case s.Discard != "":
		// The cluster itself continues, so keep its catalog.
		next.Catalog = c
		next.Discarded = s.Discard
		return next
	}
	return s
}

// retire returns the state of a directory that has left its cluster for s.Recovery. empty is the
// state of an empty directory.
func (s State) retire(empty State) State {
	next := empty
	next.Discarded = Recovered
	if !s.Catalog.Bootstrapped() {
		// No replica has run under a mere proposal, so there is nothing to archive. The archive of
		// an earlier attempt, which has the data, stays.
		next = s
		next.Catalog = nil
		next.Bound = false
		next.Peers = nil
	}
	next.Prepared = nil
	next.Recovery = s.Recovery
	next.MinEpoch = s.Recovery.Epoch
	next.Retired = s.Catalog.Retire(s.Directory)
	return next
}

func archivePath(dir string, id catalog.DirectoryID) string {
	return filepath.Join(dir, archivePrefix+string(id))
}

// finishArchiving moves the data of the previous directory ID, if any. The caller has
// already stored the new ID along with State.Archiving, so after a crash the next Open
// continues the move. In the opposite order, a crash would leave the old ID without its
// logs.
func (id *Identity) finishArchiving() error {
	s := id.State()
	if s.Archiving == "" {
		return nil
	}
	id.Archive = archivePath(id.Dir, s.Archiving)
	err := makeDir(id.Archive)
	for _, name := range dataFiles {
		from := filepath.Join(id.Dir, name)
		to := filepath.Join(id.Archive, name)
		if _, e := os.Lstat(from); !errors.Is(e, fs.ErrNotExist) {
			// The target exists if the same backup was restored and archived before.
			err = errors.Join(err, os.RemoveAll(to), osutil.Rename(from, to))
		}
	}
	err = errors.Join(err, osutil.SyncDir(id.Archive), osutil.SyncDir(id.Dir))
	if err != nil {
		return fmt.Errorf("archive data directory %s: %w", id.Dir, err)
	}
	s.Archiving = ""
	return id.store(s)
}
