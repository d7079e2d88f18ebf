package datadir

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"maps"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/gofrs/flock"
	"github.com/google/uuid"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/internal/osutil"
)

// Format is the version of the data directory's layout.
const Format = 1

// Errors returned by Open, in addition to *MismatchError.
var (
	// ErrInUse means that another node, in any process, has the directory open.
	ErrInUse = errors.New("data directory in use")
	// ErrFormat means that an incompatible version of this library created the
	// directory.
	ErrFormat = errors.New("unsupported data directory format")
	// ErrCorrupt means that a file is missing or malformed.
	ErrCorrupt = errors.New("data directory corrupt")
)

// ErrClosed is returned by Update after Close or Reopen.
var ErrClosed = errors.New("data directory closed")

const (
	identityFile = "identity.json"
	lockFile     = "palisade.lock"
)

// RaftDir is the subdirectory of a store for the Raft log and the snapshots.
const RaftDir = "raft"

// MismatchError reports that a data directory was created with a different value
// for an immutable setting.
type MismatchError struct {
	Dir        string
	Field      string
	Stored     string
	Configured string
}

// Error implements error.
func (e *MismatchError) Error() string {
	return fmt.Sprintf("%s: %s: directory was created with %s, but the configuration has %s", e.Dir, e.Field, e.Stored, e.Configured)
}

// State is the content of identity.json. Its maps and pointers are read-only.
type State struct {
	Format  int             `json:"format_version"`
	Cluster string          `json:"cluster"`
	Node    catalog.NodeID  `json:"node"`
	Store   catalog.StoreID `json:"store"`
	// Incarnation counts the starts from this store. Peers record it. After a restart they
	// see a higher number, but a restored backup repeats one that they have already seen.
	Incarnation uint64 `json:"incarnation"`
	// BootIDs holds the boot IDs of the latest starts, beginning with that of Incarnation.
	BootIDs []uuid.UUID `json:"boot_ids,omitzero"`

	// Catalog is the latest that the node has seen. It is nil until the node joins or
	// bootstraps a cluster.
	Catalog *catalog.Catalog `json:"catalog,omitzero"`
	// WasAdmitted is set once a catalog has admitted this store.
	WasAdmitted bool `json:"was_admitted,omitzero"`
	// Started is one more than the highest ReplicaID.Version of the replicas that have run
	// in this store, or 0 if none has. A replica with a lower version must have a log.
	// If the log is missing, the node refuses to start the replica empty, because it could
	// then vote twice in a term or forget a committed entry.
	Started uint64 `json:"started,omitzero"`
	// Peers holds the latest known start of each admitted store. It is stored so that
	// this node still recognizes an old copy of a peer after its own restart.
	Peers map[catalog.StoreID]Start `json:"peers,omitzero"`
	// Conflicts holds those that the replicas in this store have found.
	Conflicts []catalog.Conflict `json:"conflicts,omitzero"`

	// Discard says why the data must no longer be used. Package host sets it, and the next
	// Open or Reopen creates another store.
	Discard Cause `json:"discard,omitzero"`
	// Discarded says why the node stopped using the previous store. It is empty in a first store.
	Discarded Cause `json:"discarded,omitzero"`
	// SupersededBy is the catalog of a cluster to which that of Catalog has yielded. The next Open
	// or Reopen creates a store in that cluster.
	SupersededBy *catalog.Catalog `json:"superseded_by,omitzero"`
	// Retiring is set while the node finds its cluster lost, and has not retired yet.
	Retiring catalog.RetireProgress `json:"retiring,omitzero"`
	// Retired is set from the time that the node retires a store until the next store has a
	// catalog.
	Retired *catalog.Retirement `json:"retired,omitzero"`
	// Counter is the highest token counter of the stores that the node has retired.
	Counter uint64 `json:"counter,omitzero"`
	// Rejoin is set if the previous store has lost its identity file, and so the catalog that would
	// have kept it from bootstrapping a second cluster. The node must then retire before it takes
	// part in one.
	Rejoin bool `json:"rejoin,omitzero"`
}

// Admitted reports whether the catalog admits this store.
func (s State) Admitted() bool { return s.Catalog.Admits(s.Node, s.Store) }

// Retire carries out a decision to retire the store. counter is the highest token counter of its
// replicas, which must have stopped. The next Open or Reopen creates another store.
func (s *State) Retire(d catalog.Decision, counter uint64) {
	s.Counter = max(s.Counter, counter)
	if d.Join != nil {
		s.SupersededBy = d.Join
		return
	}
	retirement := &catalog.Retirement{Catalog: s.Catalog, Order: d.Order}
	if s.Catalog == nil && s.Retired != nil {
		retirement.Catalog = s.Retired.Catalog
	}
	s.Retired = retirement
	s.Discard = Retired
}

// Removed reports whether the catalog once admitted this store and no longer does.
func (s State) Removed() bool { return s.WasAdmitted && !s.Admitted() }

// SetCatalog replaces the catalog and drops the records of stores that it does
// not admit.
func (s *State) SetCatalog(c *catalog.Catalog) {
	s.Catalog = c
	s.Rejoin = false
	if s.Discard != Retired { // a catalog of the old cluster can arrive just after Retire
		s.Retired = nil
	}
	s.Peers = maps.Clone(s.Peers)
	s.WasAdmitted = s.WasAdmitted || s.Admitted()
	admitted := map[catalog.StoreID]bool{}
	for _, m := range c.Members {
		admitted[m.Store] = true
	}
	for _, g := range c.Groups {
		for _, r := range g.Replicas {
			admitted[r.Store] = true
		}
	}
	maps.DeleteFunc(s.Peers, func(store catalog.StoreID, _ Start) bool { return !admitted[store] })
}

// SetPeer records the latest start of another store.
func (s *State) SetPeer(store catalog.StoreID, start Start) {
	peers := map[catalog.StoreID]Start{}
	maps.Copy(peers, s.Peers)
	peers[store] = start
	s.Peers = peers
}

// Start identifies one run of a process. The random boot ID distinguishes processes
// that run from copies of a store and so have the same incarnation.
type Start struct {
	Incarnation uint64    `cbor:"1,keyasint,omitzero"`
	BootID      uuid.UUID `cbor:"2,keyasint,omitzero"`
}

// MaxEarlierStarts is the maximum length of Identity.Earlier.
const MaxEarlierStarts = 8

// Identity is an open data directory. It stays locked until Close and is safe for
// concurrent use.
type Identity struct {
	Dir string
	// Path is that of the store from which the node runs.
	Path string
	Start
	// Earlier holds the boot IDs of up to MaxEarlierStarts previous starts, latest first. A copy
	// that has been restarted can have a higher incarnation than the original, but lacks its boot
	// IDs.
	Earlier []uuid.UUID
	// Replaced is the path of the previous store if this Open has created another in its place.
	Replaced string
	// Damage is the corruption that this Open has found in that store, or nil.
	Damage error
	// Postponed is the error that kept this Open from storing the start, or nil. If it is set,
	// Start is zero and State is that of the previous start. The caller must not use the data or
	// show the store to peers until Reopen has succeeded.
	Postponed error

	options Options

	// OnFailure, if set, is called when Update fails for a reason other than a shortage of disk
	// space or file descriptors. It must be set before the first Update, and must not block.
	OnFailure func(error)

	state atomic.Pointer[State] // readers never wait for the disk

	mu    sync.Mutex
	lock  *flock.Flock // nil after Close
	stale bool         // set by Close and Reopen, after which the file may hold another state
}

// Exists reports whether dir may have been used before.
func Exists(dir string) bool {
	stores, err := Stores(dir)
	return len(stores) > 0 || err != nil && !errors.Is(err, fs.ErrNotExist)
}

// Options tell Open how to detect and handle corruption. The zero value is valid.
type Options struct {
	// Verify, if not nil, checks the store at path before anything is written. Open
	// creates another if the error wraps ErrCorrupt and State.Replaceable is true. Otherwise it
	// returns the error.
	Verify func(path string, s State) error
	// HasPeers reports whether the node is configured with a Size above 1. If the identity file is
	// lost, nothing else tells whether the store holds the only copy of the data.
	HasPeers bool
	// CanPostpone, if not nil, is called if the start cannot be stored. If it returns true, Open
	// succeeds and sets Identity.Postponed.
	CanPostpone func(State, error) bool
}

// Open locks the data directory, creates a store if there is none or the newest must no longer be
// used, and increments the incarnation. It returns to an older store that only seemed corrupt; see
// resumeIntactStore. A directory that is in use or does not match the arguments is left unchanged.
func (o Options) Open(dir, cluster string, node catalog.NodeID) (*Identity, error) {
	if err := makeDir(filepath.Clean(dir)); err != nil {
		return nil, fmt.Errorf("data directory: %w; check Dir (PALISADE_DIR)", err)
	}
	lock, err := lockDir(dir, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, err
	}
	id := &Identity{Dir: dir, options: o, lock: lock}
	err = id.resumeIntactStore(cluster, node)
	if err == nil {
		err = id.open(cluster, node)
	}
	if err != nil {
		return nil, errors.Join(err, lock.Unlock())
	}
	return id, nil
}

// Reopen is like Close followed by Open, but keeps the directory locked meanwhile, and never
// returns to an older store. Nothing may use the data.
//
// If Reopen succeeds, id is closed. Otherwise id keeps the lock until Close, and Reopen
// may be called again.
func (id *Identity) Reopen() (*Identity, error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.lock == nil {
		return nil, ErrClosed
	}
	id.stale = true
	s := id.State()
	next := &Identity{Dir: id.Dir, options: id.options, lock: id.lock}
	if err := next.open(s.Cluster, s.Node); err != nil {
		return nil, err
	}
	id.lock = nil
	return next, nil
}

func (id *Identity) open(cluster string, node catalog.NodeID) error {
	stores, err := Stores(id.Dir)
	if err != nil {
		return err
	}
	if len(stores) == 0 {
		return id.createStore(id.nextStart(newState(cluster, node)))
	}
	id.Path = stores[0]
	if len(stores) > 1 && storeNumber(stores[1]) == storeNumber(id.Path) {
		return fmt.Errorf("%w: %s and %s come from different data directories: remove the one that was copied here", ErrCorrupt, stores[0], stores[1])
	}
	if err := checkAccess(id.Path); err != nil {
		return err
	}
	s, err := read(id.Path)
	if errors.Is(err, ErrCorrupt) && id.options.HasPeers {
		id.Damage = err
		return id.createStore(id.nextStart(stateAfterLoss(cluster, node)))
	}
	if err != nil {
		return err
	}
	if s.Catalog == nil && s.Retired == nil && !s.Rejoin && (s.Cluster != cluster || s.Node != node) {
		// The store has never belonged to a cluster, so it has nothing to protect. Let the operator
		// correct a wrong cluster name without having to delete it.
		return id.createStore(id.nextStart(newState(cluster, node)))
	}
	if err := errors.Join(mismatch(id.Dir, "cluster", s.Cluster, cluster), mismatch(id.Dir, "node", s.Node, node)); err != nil {
		return err
	}
	next := s.next()
	if next.Store == s.Store {
		err := id.verify(id.Path, s)
		if errors.Is(err, ErrCorrupt) && s.Replaceable() {
			id.Damage = err
			s.Discard = Corrupt
			next = s.next()
		} else if err != nil {
			return err
		}
	}
	if next.Store == s.Store {
		err = id.resume(id.nextStart(next))
	} else {
		err = id.createStore(id.nextStart(next))
	}
	if err != nil && id.options.CanPostpone != nil && id.options.CanPostpone(s, err) {
		id.Postponed = err
		id.Start = Start{}
		id.state.Store(&s)
		return nil
	}
	return err
}

// verify calls Options.Verify, if that is set.
func (id *Identity) verify(path string, s State) error {
	if id.options.Verify == nil {
		return nil
	}
	return id.options.Verify(path, s)
}

// nextStart returns s with the next incarnation, and sets id.Start and id.Earlier to match.
func (id *Identity) nextStart(s State) State {
	s.Incarnation++
	id.Start = Start{s.Incarnation, uuid.New()}
	id.Earlier = s.BootIDs[:min(len(s.BootIDs), MaxEarlierStarts)]
	s.BootIDs = append([]uuid.UUID{id.BootID}, id.Earlier...)
	return s
}

// resume records another start of the current store. It first syncs the store's name, because the
// process that created the store may have been killed before it did.
func (id *Identity) resume(s State) error {
	if err := osutil.SyncDir(id.Dir); err != nil {
		return err
	}
	return id.save(s)
}

func mismatch(dir, field string, stored, configured any) error {
	if a, b := fmt.Sprint(stored), fmt.Sprint(configured); a != b {
		return &MismatchError{dir, field, a, b}
	}
	return nil
}

func newState(cluster string, node catalog.NodeID) State {
	random := uuid.New()
	binary.BigEndian.PutUint32(random[:], uint32(node)) // see Node
	return State{Format: Format, Cluster: cluster, Node: node, Store: catalog.StoreID(hex.EncodeToString(random[:]))}
}

// ValidStoreID reports whether id has the form of a store ID: 32 lower-case hexadecimal digits.
func ValidStoreID(id catalog.StoreID) bool {
	const digits = 32
	return len(id) == digits && strings.Trim(string(id), "0123456789abcdef") == ""
}

// read returns the state of the store in dir.
func read(dir string) (s State, err error) {
	path := filepath.Join(dir, identityFile)
	data, err := readBounded(path)
	if errors.Is(err, fs.ErrNotExist) {
		return s, fmt.Errorf("%w: %s is missing", ErrCorrupt, path)
	}
	if err != nil {
		return s, err
	}
	err = json.Unmarshal(data, &s)
	switch {
	case s.Format > Format: // checked first, because the other fields may have new types
		return s, fmt.Errorf("%w: %s is of format %d, this version reads up to %d", ErrFormat, dir, s.Format, Format)
	case err != nil:
		// The JSON is malformed; err is wrapped below.
	case !hasValidChecksum(data):
		err = errors.New("checksum mismatch")
	case s.Format < 1:
		err = fmt.Errorf("invalid format %d", s.Format)
	case !ValidStoreID(s.Store):
		err = fmt.Errorf("invalid store ID %.64q", s.Store)
	case s.Incarnation == 0 || s.Incarnation > math.MaxInt64:
		err = fmt.Errorf("invalid incarnation %d", s.Incarnation)
	case s.Retired != nil && s.Retired.Catalog != nil:
		err = s.Retired.Catalog.Check()
	case s.SupersededBy != nil:
		err = s.SupersededBy.Check()
	case s.Catalog != nil:
		err = s.Catalog.Check()
	}
	if err != nil {
		return s, fmt.Errorf("%w: %s: %w", ErrCorrupt, path, err)
	}
	return s, nil
}

// addChecksum inserts a first member into a JSON object. It holds the CRC-32 of the bytes that
// follow it.
func addChecksum(object []byte) []byte {
	rest := object[len("{"):]
	return fmt.Appendf(nil, "{\n \"checksum\": \"%08x\",%s", crc32.ChecksumIEEE(rest), rest)
}

// hasValidChecksum reports whether data is a result of addChecksum.
func hasValidChecksum(data []byte) bool {
	_, rest, _ := bytes.Cut(data, []byte(","))
	return bytes.Equal(data, addChecksum(append([]byte("{"), rest...)))
}

// State returns the durable state. It never blocks.
func (id *Identity) State() State { return *id.state.Load() }

// Update calls change with a copy of the state and, if it returns true, stores the
// result. The new state becomes visible only after it is durable.
func (id *Identity) Update(change func(*State) bool) error {
	id.mu.Lock()
	defer id.mu.Unlock()
	if id.stale {
		return ErrClosed
	}
	s := id.State()
	if !change(&s) {
		return nil
	}
	err := id.save(s)
	if err != nil && !osutil.IsShortage(err) && id.OnFailure != nil {
		id.OnFailure(err)
	}
	return err
}

// CheckPresent returns an error if the lock file, or the store's identity file or RaftDir, has
// been deleted. Files that are open keep working then, so an idle node would not notice.
func (id *Identity) CheckPresent() error {
	for _, path := range []string{filepath.Join(id.Dir, lockFile), filepath.Join(id.Path, identityFile), filepath.Join(id.Path, RaftDir)} {
		if _, err := os.Lstat(path); err != nil && !osutil.IsShortage(err) {
			return err
		}
	}
	return nil
}

// save replaces the state of the current store.
func (id *Identity) save(s State) error {
	if err := writeState(id.Path, s); err != nil {
		return err
	}
	id.state.Store(&s)
	return nil
}

// writeState replaces the identity file in dir atomically and durably.
func writeState(dir string, s State) error {
	data, _ := json.MarshalIndent(s, "", " ") // every field can be encoded
	path := filepath.Join(dir, identityFile)
	if err := osutil.WriteFile(path, addChecksum(append(data, '\n')), osutil.PrivateFileMode); err != nil {
		return fmt.Errorf("writing %s: %w", path, err)
	}
	return nil
}

// Close waits for an Update in progress and unlocks the directory.
func (id *Identity) Close() (err error) {
	id.mu.Lock()
	defer id.mu.Unlock()
	id.stale = true
	if id.lock != nil {
		err = id.lock.Unlock()
		id.lock = nil
	}
	return err
}
