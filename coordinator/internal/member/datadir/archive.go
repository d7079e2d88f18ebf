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
	"github.com/palisade-go/palisade/token"
)

const archivePrefix = "archive-"

// dataFiles are moved to an archive. The last two exist only in formats 1 and 2.
var dataFiles = []string{MachinesDir, RaftDir, "peers.json", "incarnation"}

// legacyBootstrap is the bootstrap config in a directory whose logs this version
// cannot use; see decision 39.
type legacyBootstrap struct {
	Cluster string           `json:"cluster"`
	Members []catalog.NodeID `json:"members"`
	Epoch   uint64           `json:"epoch"`
}

// successor returns the state with which the node starts: s itself, or that of an
// empty directory if the data must be archived.
func (s State) successor(dir string, b catalog.Bootstrap) (State, error) {
	next := newState(s.Cluster, s.Node)
	next.Archiving = cmp.Or(s.Archiving, s.Directory)
	switch c := s.Catalog; {
	case s.Legacy != nil:
		if s.Legacy.Epoch >= token.MaxEpoch {
			return s, fmt.Errorf("%w: %s cannot be migrated because its epoch %d is the maximum; "+
				"keep the previous version, or bootstrap a new cluster and reset the fences of all resources", ErrFormat, dir, s.Legacy.Epoch)
		}
		if _, err := os.Lstat(archivePath(dir, s.Directory)); err == nil {
			return s, fmt.Errorf("%w: %s was migrated before; a restored backup cannot be used", ErrCorrupt, dir)
		}
		next.MinEpoch, next.Migrated = s.Legacy.Epoch+1, s.Legacy.Members
		return next.successor(dir, b)
	case s.Migrated != nil:
		// A bootstrap with the same members proves that all old processes have stopped.
		return s, mismatch(dir, "members", s.Migrated, b.Members)
	case c == nil:
		return s, nil
	case c.ID == b.Recover.From:
		if err := b.CheckRecovery(c); err != nil {
			return s, catalog.ErrInvalid.Errorf("%v", err)
		}
		next.MinEpoch, next.Retired = c.Epoch+1, &catalog.Retired{Directory: s.Directory, Catalog: *c}
		next.Retired.Catalog.Groups, next.Retired.Catalog.Changes = nil, nil
		return next, nil
	case b.Epoch > c.Epoch:
		return s, fmt.Errorf("%w: only a recovery can raise the epoch, and Recover.From must then be %v", mismatch(dir, "epoch", c.Epoch, b.Epoch), c.ID)
	case s.RolledBack == s.Directory:
		next.Catalog, next.RolledBack = c, s.RolledBack
		return next, nil
	}
	return s, nil
}

func archivePath(dir string, id catalog.DirectoryID) string {
	return filepath.Join(dir, archivePrefix+string(id))
}

// finishArchiving moves the data of the previous directory ID, if any. The new ID is
// already durable, so the next Open resumes after a crash.
func (id *Identity) finishArchiving() error {
	s := id.State()
	if s.Archiving == "" {
		return nil
	}
	id.Archive = archivePath(id.Dir, s.Archiving)
	err := makeDir(id.Archive)
	for _, name := range dataFiles {
		from, to := filepath.Join(id.Dir, name), filepath.Join(id.Archive, name)
		if _, e := os.Lstat(from); !errors.Is(e, fs.ErrNotExist) {
			// The target exists if the same backup was restored and archived before.
			err = errors.Join(err, os.RemoveAll(to), osutil.Rename(from, to))
		}
	}
	if err = errors.Join(err, osutil.SyncDir(id.Archive), osutil.SyncDir(id.Dir)); err != nil {
		return fmt.Errorf("archive data directory %s: %w", id.Dir, err)
	}
	s.Archiving = ""
	return id.store(s)
}
