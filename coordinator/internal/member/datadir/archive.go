package datadir

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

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
	Recovered   Cause = "recovered"    // the node has left its cluster for a recovery
	Superseded  Cause = "superseded"   // the cluster was recovered without the directory
	Corrupt     Cause = "corrupt"      // a file was missing or damaged at a start
	Removed     Cause = "removed"      // the catalog no longer admitted the directory
)

// successor returns the state with which the node starts: s itself, or that of an
// empty directory if the data must be archived.
//
// The data is deleted instead if it has no replicas and an archive exists. Suppose that a member
// archives its replicas, and that its new directory is discarded too before it has received any.
// There is only one archive, so the empty directory would take the place of the only real data.
//
// If s.Archiving is set, a crash has interrupted an earlier move. The files then still belong to
// that earlier directory ID, and the earlier choice between moving and deleting them stands.
func (s State) successor(dir string) State {
	next := newState(s.Cluster, s.Node)
	next.Archiving = cmp.Or(s.Archiving, s.Directory)
	next.KeepArchive = !s.hasReplicas(dir) && len(otherArchives(dir, next.Archiving)) > 0
	if s.Archiving != "" {
		next.KeepArchive = s.KeepArchive
	}
	if s.Removed() {
		s.Discard = cmp.Or(s.Discard, Removed)
	}
	c := s.Catalog
	switch {
	case c == nil && s.Discard != "":
		next.Discarded = s.Discard
		next.MinEpoch = s.MinEpoch
		next.Retired = s.Retired
		next.Recovery = s.Recovery
		next.Rejoin = s.Rejoin
		return next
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

// Replaceable reports whether the node can continue without the data in this directory. A sole
// member cannot, because it has the only copy.
func (s State) Replaceable() bool {
	return s.Catalog == nil || s.Catalog.HasOtherVoter(s.Node)
}

// hasReplicas reports whether the directory may hold data of replicas that the cluster still has.
func (s State) hasReplicas(dir string) bool {
	return s.Admitted() && s.Started > 0 && exists(filepath.Join(dir, RaftDir))
}

// stateAfterLoss returns the state that follows a missing or corrupt identity file. The previous
// directory ID is unknown, so the archive gets a random one.
func stateAfterLoss(dir, cluster string, node catalog.NodeID) State {
	s := newState(cluster, node)
	s.Discarded = Corrupt
	s.Rejoin = true
	s.Archiving = newState(cluster, node).Directory
	s.KeepArchive = !exists(filepath.Join(dir, RaftDir)) && len(otherArchives(dir, s.Archiving)) > 0
	return s
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return !errors.Is(err, fs.ErrNotExist)
}

func archivePath(dir string, id catalog.DirectoryID) string {
	return filepath.Join(dir, archivePrefix+string(id))
}

// otherArchives returns the paths of the archives in dir, except that of id.
func otherArchives(dir string, id catalog.DirectoryID) (paths []string) {
	entries, _ := os.ReadDir(dir) // after an error, the archives stay until the next one is made
	for _, e := range entries {
		other, isArchive := strings.CutPrefix(e.Name(), archivePrefix)
		if isArchive && ValidDirectory(catalog.DirectoryID(other)) && other != string(id) {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	return paths
}

// archiveIdentity copies the identity file to the archive, if next is about to replace it with
// another directory ID. The file holds the catalog and the retirement proof that go with the data.
func archiveIdentity(dir string, next State) error {
	if next.Archiving == "" || next.KeepArchive {
		return nil
	}
	if stored, err := read(dir); err == nil && stored.Directory != next.Archiving {
		return nil // an interrupted Open has already copied and replaced the file
	}
	archive := archivePath(dir, next.Archiving)
	data, err := readBounded(filepath.Join(dir, identityFile))
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, ErrCorrupt) {
		return nil // lost, or far too large to be an identity file
	}
	if err != nil {
		return err
	}
	if err := makeDir(archive); err != nil {
		return fmt.Errorf("archive data directory %s: %w", dir, err)
	}
	return writeSynced(archive, identityFile, data)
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
	var err error
	if s.KeepArchive {
		err = deleteData(id.Dir)
	} else {
		err = moveData(id.Dir, s.Archiving)
	}
	if err != nil {
		return fmt.Errorf("archive data directory %s: %w", id.Dir, err)
	}
	id.Archived = true
	s.Archiving = ""
	s.KeepArchive = false
	return id.store(s)
}

// moveData moves the data to the archive of id, and then deletes the other archives.
func moveData(dir string, id catalog.DirectoryID) error {
	archive := archivePath(dir, id)
	err := makeDir(archive)
	from := filepath.Join(dir, RaftDir)
	to := filepath.Join(archive, RaftDir)
	if exists(from) {
		// The target exists if the same backup was restored and archived before.
		err = errors.Join(err, os.RemoveAll(to), osutil.Rename(from, to))
	}
	if err = errors.Join(err, osutil.SyncDir(archive), osutil.SyncDir(dir)); err != nil {
		return err
	}
	for _, other := range otherArchives(dir, id) {
		err = errors.Join(err, os.RemoveAll(other))
	}
	return errors.Join(err, osutil.SyncDir(dir))
}

func deleteData(dir string) error {
	err := os.RemoveAll(filepath.Join(dir, RaftDir))
	return errors.Join(err, osutil.SyncDir(dir))
}
