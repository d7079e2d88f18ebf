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
	RolledBack  Cause = "rolled back"  // the directory proved to be an old copy
	LogConflict Cause = "log conflict" // a group continued without entries that the directory had committed
)

// dataFiles are moved to an archive.
var dataFiles = []string{MachinesDir, RaftDir}

// successor returns the state with which the node starts: s itself, or that of an
// empty directory if the data must be archived.
func (s State) successor(dir string, b catalog.Bootstrap) (State, error) {
	next := newState(s.Cluster, s.Node)
	next.Archiving = cmp.Or(s.Archiving, s.Directory)
	c := s.Catalog
	switch {
	case c == nil:
		// Without a catalog, the directory has run no replica under this ID.
		return s, nil
	case c.ID == b.Recover.From:
		// The operator recovers from this directory's cluster. After the recovery the stored
		// catalog has another ID, so a restart with the same configuration archives nothing.
		if err := b.CheckRecovery(c); err != nil {
			return s, catalog.ErrInvalid.Errorf("%v", err)
		}
		next.MinEpoch = c.Epoch + 1
		next.Retired = &catalog.Retired{Directory: s.Directory, Catalog: *c}
		next.Retired.Catalog.Groups = nil
		next.Retired.Catalog.Changes = nil
		return next, nil
	case b.Epoch > c.Epoch:
		return s, fmt.Errorf("%w: only a recovery can raise the epoch, and Recover.From must then be %v", mismatch(dir, "epoch", c.Epoch, b.Epoch), c.ID)
	case s.Discard != "":
		// The cluster itself continues, so keep its catalog.
		next.Catalog = c
		next.Discarded = s.Discard
		return next, nil
	}
	return s, nil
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
