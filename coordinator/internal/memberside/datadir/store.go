package datadir

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/internal/osutil"
)

const (
	// storeNameFormat takes the number and the ID of a store.
	storeNameFormat = "palisade-%d-%s"
	// tempDir lets a store appear and disappear in one step. A crash would otherwise leave one
	// without an identity file, which must count as corrupt.
	tempDir = "palisade.tmp"
)

// Cause says why a node has stopped using a store. The values are part of the storage format.
type Cause string

// The causes.
const (
	RolledBack Cause = "rolled back" // the store proved to be an old copy
	Retired    Cause = "retired"     // the node has left its cluster for a recovery
	Superseded Cause = "superseded"  // its cluster has yielded to another
	Corrupt    Cause = "corrupt"     // a file was missing or damaged at a start
	Removed    Cause = "removed"     // the catalog no longer admitted the store
)

// next returns the state with which the node starts: s itself, or that of a new store if the data
// must no longer be used.
func (s State) next() State {
	next := newState(s.Cluster, s.Node)
	if s.Removed() {
		s.Discard = cmp.Or(s.Discard, Removed)
	}
	next.Counter = s.Counter
	next.Discarded = s.Discard
	switch {
	case s.Discard == Retired:
		next.Retired = s.Retired
	case s.SupersededBy != nil:
		next.Catalog = s.SupersededBy
		next.Discarded = Superseded
	case s.Discard != "":
		// Only the data is unusable, so the node keeps what it knows of its cluster.
		next.Catalog = s.Catalog
		next.Retired = s.Retired
		next.Rejoin = s.Rejoin
	default:
		return s
	}
	return next
}

// Replaceable reports whether the node can continue without the data in this store. A sole
// member cannot, because it has the only copy.
func (s State) Replaceable() bool {
	return s.Catalog == nil || s.Catalog.HasOtherVoter(s.Node)
}

// stateAfterLoss returns the state of the store that follows one without a readable identity file.
func stateAfterLoss(cluster string, node catalog.NodeID) State {
	s := newState(cluster, node)
	s.Discarded = Corrupt
	s.Rejoin = true
	return s
}

// provisional reports whether the store exists only because its predecessor seemed corrupt, and
// nothing depends on it yet.
func (s State) provisional() bool {
	return s.Discarded == Corrupt && !s.WasAdmitted && s.Retired == nil && s.SupersededBy == nil
}

// Stores returns the paths of the stores in dir, newest first.
func Stores(dir string) (paths []string, _ error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	for _, e := range entries {
		if storeNumber(e.Name()) > 0 {
			paths = append(paths, filepath.Join(dir, e.Name()))
		}
	}
	slices.SortStableFunc(paths, func(a, b string) int { return cmp.Compare(storeNumber(b), storeNumber(a)) })
	return paths, nil
}

// Node returns the node ID of the newest store in dir, or 0 if there is none. The ID is also the
// beginning of the store's own ID, so that it is known while the store cannot be read; see
// resumeIntactStore.
func Node(dir string) (node catalog.NodeID) {
	if stores, _ := Stores(dir); len(stores) > 0 { // Open reports the error
		_, _ = fmt.Sscanf(filepath.Base(stores[0]), "palisade-%d-%8x", new(int), &node) // Stores has checked the name
	}
	return node
}

// storeNumber returns the number of the store at path, or 0 if that is not the name of a store.
func storeNumber(path string) (number int) {
	name := filepath.Base(path)
	var id catalog.StoreID
	_, err := fmt.Sscanf(name, storeNameFormat, &number, &id)
	if err != nil || !ValidStoreID(id) || name != fmt.Sprintf(storeNameFormat, number, id) {
		return 0
	}
	return number
}

// createStore creates the store that follows id.Path, and makes it the current one.
func (id *Identity) createStore(s State) error {
	temp := filepath.Join(id.Dir, tempDir)
	if err := os.RemoveAll(temp); err != nil {
		return err
	}
	if err := makeDir(temp); err != nil {
		return err
	}
	if err := writeState(temp, s); err != nil {
		return err
	}
	path := filepath.Join(id.Dir, fmt.Sprintf(storeNameFormat, storeNumber(id.Path)+1, s.Store))
	if err := osutil.Rename(temp, path); err != nil {
		return err
	}
	id.Replaced = id.Path
	id.Path = path
	id.state.Store(&s)
	return osutil.SyncDir(id.Dir)
}

// deleteStores deletes the stores at the given paths, in that order.
func (id *Identity) deleteStores(paths []string) error {
	temp := filepath.Join(id.Dir, tempDir)
	for _, path := range paths {
		if err := os.RemoveAll(temp); err != nil {
			return err
		}
		if err := osutil.Rename(path, temp); err != nil {
			return err
		}
		if err := osutil.SyncDir(id.Dir); err != nil {
			return err
		}
	}
	return os.RemoveAll(temp)
}

// DeleteOldStores deletes all stores but the current one, and returns their paths. The caller must
// have learned from a quorum that the cluster has no replica in them.
func (id *Identity) DeleteOldStores() ([]string, error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.stale {
		return nil, ErrClosed
	}
	stores, err := Stores(id.Dir)
	if err != nil {
		return nil, err
	}
	old := slices.DeleteFunc(stores, func(path string) bool { return path == id.Path })
	return old, id.deleteStores(old)
}

// resumeIntactStore deletes the provisional stores if the one before them no longer seems corrupt,
// so that the node runs from that again. Without this:
//
//  1. All members start while a fault of their shared storage hides a file.
//  2. Each takes its store for corrupt, and creates an empty one. The cluster has no quorum.
//  3. The fault passes, and the members restart. All data is intact, but only a recovery would
//     help.
//
// It is safe, because the old store has not changed, and a provisional one has never run a replica.
// To its peers, the node has only been down.
func (id *Identity) resumeIntactStore(cluster string, node catalog.NodeID) error {
	stores, err := Stores(id.Dir)
	if err != nil {
		return err
	}
	last := slices.IndexFunc(stores, func(path string) bool {
		s, err := read(path)
		return err != nil || !s.provisional()
	})
	if last <= 0 {
		return nil
	}
	path := stores[last]
	s, err := read(path)
	if s.Discard == Corrupt {
		// The replicas found the damage when they started, so verify may not see it. If it is still
		// there, they find it again, and the node creates another store.
		s.Discard = ""
	}
	usable := err == nil && s.Cluster == cluster && s.Node == node && s.next().Store == s.Store
	intact := usable && id.verify(path, s) == nil && writeState(path, s) == nil
	if !intact {
		return nil
	}
	return id.deleteStores(stores[:last])
}
