package datadir

import (
	"bytes"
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
	lockFile     = "LOCK"
)

// RaftDir is the subdirectory for the Raft log and the snapshots.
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
	Format    int                 `json:"format_version"`
	Cluster   string              `json:"cluster"`
	Node      catalog.NodeID      `json:"node"`
	Directory catalog.DirectoryID `json:"directory"`
	// Incarnation counts the starts from this directory. Peers record it. After a restart they
	// see a higher number, but a restored backup repeats one that they have already seen.
	Incarnation uint64 `json:"incarnation"`
	// BootIDs holds the boot IDs of the latest starts, beginning with that of Incarnation.
	BootIDs []uuid.UUID `json:"boot_ids,omitzero"`

	// Catalog is the latest that the node has seen. It is nil until the node joins or
	// bootstraps a cluster.
	Catalog *catalog.Catalog `json:"catalog,omitzero"`
	// Bound is set once a catalog has admitted this directory.
	Bound bool `json:"bound,omitzero"`
	// Started is one more than the highest ReplicaID.Version of the replicas that have run
	// in this directory, or 0 if none has. A replica with a lower version must have a log.
	// If the log is missing, the node refuses to start the replica empty, because it could
	// then vote twice in a term or forget a committed entry.
	Started uint64 `json:"started,omitzero"`
	// Peers holds the latest known start of each admitted directory. It is stored so that
	// this node still recognizes an old copy of a peer after its own restart.
	Peers map[catalog.DirectoryID]Start `json:"peers,omitzero"`

	// Discard says why the data must no longer be used. Package host sets it, and the next
	// Open or Reopen archives the data.
	Discard Cause `json:"discard,omitzero"`
	// Discarded is the value that Discard had under the previous directory ID.
	Discarded Cause `json:"discarded,omitzero"`
	// SupersededBy is the catalog of a cluster that has replaced that of Catalog in a recovery
	// without this directory. The next Open or Reopen archives the data and continues with it.
	SupersededBy *catalog.Catalog `json:"superseded_by,omitzero"`
	// Prepared is the recovery plan that the node has last validated. It has no effect unless it is
	// committed.
	Prepared *catalog.Recovery `json:"prepared,omitzero"`
	// Recovery is the plan that the node has committed, until the new cluster runs; see Retiring.
	Recovery *catalog.Recovery `json:"recovery,omitzero"`
	// MinEpoch exceeds the epochs of the clusters that the directory has left. The node
	// accepts no cluster with a lower epoch, whose tokens would not exceed the old ones.
	MinEpoch uint64 `json:"min_epoch,omitzero"`
	// Retired is set from the start of a recovery until the new cluster runs.
	Retired *catalog.Retired `json:"retired,omitzero"`
	// Archiving is the previous directory ID until its data has been moved. If it is set at
	// Open, a crash interrupted the move.
	Archiving catalog.DirectoryID `json:"archiving,omitzero"`
	// KeepArchive is set along with Archiving if the previous data is worth less than the existing
	// archive. It is then deleted instead of moved.
	KeepArchive bool `json:"keep_archive,omitzero"`
	// Rejoin is set if the directory has lost its identity file, and so the catalog that would have
	// kept it from bootstrapping a second cluster. The node then acts as if Config.Join were set.
	Rejoin bool `json:"rejoin,omitzero"`
}

// Admitted reports whether the catalog admits this directory.
func (s State) Admitted() bool { return s.Catalog.Admits(s.Node, s.Directory) }

// Retiring reports whether the node has committed a recovery that replaces the cluster of its
// catalog. The next Open or Reopen then leaves that cluster.
func (s State) Retiring() bool {
	return s.Recovery != nil && s.Catalog != nil && s.Catalog.Epoch < s.Recovery.Epoch
}

// Removed reports whether the catalog once admitted this directory and no longer does.
func (s State) Removed() bool { return s.Bound && !s.Admitted() }

// SetCatalog replaces the catalog and drops the records of directories that it does
// not admit.
func (s *State) SetCatalog(c *catalog.Catalog) {
	s.Catalog = c
	s.Rejoin = false
	if c.Bootstrapped() && !s.Retiring() {
		s.Recovery = nil
		s.Retired = nil
	}
	s.Peers = maps.Clone(s.Peers)
	s.Bound = s.Bound || s.Admitted()
	admitted := map[catalog.DirectoryID]bool{}
	for _, m := range c.Members {
		admitted[m.Directory] = true
	}
	for _, g := range c.Groups {
		for _, r := range g.Replicas {
			admitted[r.Directory] = true
		}
	}
	maps.DeleteFunc(s.Peers, func(dir catalog.DirectoryID, _ Start) bool { return !admitted[dir] })
}

// SetPeer records the latest start of another directory.
func (s *State) SetPeer(dir catalog.DirectoryID, start Start) {
	peers := map[catalog.DirectoryID]Start{}
	maps.Copy(peers, s.Peers)
	peers[dir] = start
	s.Peers = peers
}

// Start identifies one run of a process. The random boot ID distinguishes processes
// that run from copies of a directory and so have the same incarnation.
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
	Start
	// Earlier holds the boot IDs of up to MaxEarlierStarts previous starts, latest first. A copy that
	// has been restarted can have a higher incarnation than the original, but lacks its boot IDs.
	Earlier []uuid.UUID
	// Archived reports whether this Open archived the previous data.
	Archived bool
	// Damage is the corruption that made this Open archive the data, or nil.
	Damage error
	// Postponed is the error that kept this Open from storing the start, or nil. If it is set, Start
	// is zero and State is that of the previous start. The caller must not use the data or show the
	// directory to peers until Reopen has succeeded.
	Postponed error

	options Options

	// OnFailure, if set, is called when Update fails for a reason other than a shortage of disk space
	// or file descriptors. It must be set before the first Update, and must not block.
	OnFailure func(error)

	state atomic.Pointer[State] // readers never wait for the disk

	mu    sync.Mutex
	lock  *flock.Flock // nil after Close
	stale bool         // set by Close and Reopen, after which the file may hold another state
}

// Exists reports whether dir may have been used before.
func Exists(dir string) bool {
	_, err := os.Lstat(filepath.Join(dir, identityFile))
	return !errors.Is(err, fs.ErrNotExist) || errors.Is(checkEmpty(dir), ErrCorrupt)
}

// Options tell Open how to detect and handle corruption. The zero value is valid.
type Options struct {
	// Verify, if not nil, checks the data of the locked directory before anything is written. Open
	// archives the data if the error wraps ErrCorrupt and State.Replaceable is true. Otherwise it
	// returns the error.
	Verify func(State) error
	// HasPeers reports whether the node is configured with other members. If the identity file is
	// lost, nothing else tells whether the directory holds the only copy of the data.
	HasPeers bool
	// CanPostpone, if not nil, is called if the start cannot be stored. If it returns true, Open
	// succeeds and sets Identity.Postponed.
	CanPostpone func(State, error) bool
}

// Open is like Options.Open with the zero Options.
func Open(dir, cluster string, node catalog.NodeID) (*Identity, error) {
	return Options{}.Open(dir, cluster, node)
}

// Open locks the data directory, initializes it if it is missing or empty, archives
// data that must no longer be used, and increments the incarnation. A directory that
// is in use or does not match the arguments is left unchanged.
func (o Options) Open(dir, cluster string, node catalog.NodeID) (*Identity, error) {
	if err := makeDir(filepath.Clean(dir)); err != nil {
		return nil, fmt.Errorf("data directory: %w; check Dir (PALISADE_DIR)", err)
	}
	lock, err := lockDir(dir, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, err
	}
	id := &Identity{Dir: dir, options: o, lock: lock}
	if err := id.open(cluster, node); err != nil {
		return nil, errors.Join(err, lock.Unlock())
	}
	return id, nil
}

// Reopen is like Close followed by Open, but keeps the directory locked meanwhile. Nothing may
// use the data. If Reopen succeeds, id is closed. Otherwise id keeps the lock until Close, and Reopen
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
	if err := checkAccess(id.Dir); err != nil {
		return err
	}
	s, err := read(id.Dir)
	if errors.Is(err, fs.ErrNotExist) {
		s = newState(cluster, node)
		err = checkEmpty(id.Dir)
	}
	if errors.Is(err, ErrCorrupt) && id.options.HasPeers {
		id.Damage = err
		return id.start(stateAfterLoss(id.Dir, cluster, node))
	}
	if err != nil {
		return err
	}
	if s.Catalog == nil && s.MinEpoch == 0 && !s.Rejoin && (s.Cluster != cluster || s.Node != node) {
		// The directory has never belonged to a cluster, so it has nothing to protect. Let
		// the operator correct a wrong name or node ID without having to empty it.
		s = newState(cluster, node)
	}
	if err := errors.Join(mismatch(id.Dir, "cluster", s.Cluster, cluster), mismatch(id.Dir, "node", s.Node, node)); err != nil {
		return err
	}
	next := s.successor(id.Dir)
	if next.Archiving == "" && id.options.Verify != nil {
		err := id.options.Verify(s)
		if errors.Is(err, ErrCorrupt) && s.Replaceable() {
			id.Damage = err
			s.Discard = Corrupt
			next = s.successor(id.Dir)
		} else if err != nil {
			return err
		}
	}
	err = id.start(next)
	if err != nil && id.options.CanPostpone != nil && id.options.CanPostpone(s, err) {
		id.Postponed = err
		id.Start = Start{}
		id.state.Store(&s)
		return nil
	}
	return err
}

// start stores s as the next incarnation, and archives the previous data if s says so.
func (id *Identity) start(s State) error {
	s.Incarnation++
	id.Start = Start{s.Incarnation, uuid.New()}
	id.Earlier = s.BootIDs[:min(len(s.BootIDs), MaxEarlierStarts)]
	s.BootIDs = append([]uuid.UUID{id.BootID}, id.Earlier...)
	if err := archiveIdentity(id.Dir, s); err != nil {
		return err
	}
	if err := id.store(s); err != nil {
		return err
	}
	return id.finishArchiving()
}

func mismatch(dir, field string, stored, configured any) error {
	if a, b := fmt.Sprint(stored), fmt.Sprint(configured); a != b {
		return &MismatchError{dir, field, a, b}
	}
	return nil
}

func newState(cluster string, node catalog.NodeID) State {
	random := uuid.New()
	return State{Format: Format, Cluster: cluster, Node: node, Directory: catalog.DirectoryID(hex.EncodeToString(random[:]))}
}

// ValidDirectory reports whether id has the form of a directory ID: 32 lower-case hexadecimal digits.
func ValidDirectory(id catalog.DirectoryID) bool {
	const digits = 32
	return len(id) == digits && strings.Trim(string(id), "0123456789abcdef") == ""
}

func read(dir string) (s State, err error) {
	path := filepath.Join(dir, identityFile)
	data, err := readBounded(path)
	if err != nil {
		return s, err
	}
	if isDevelopmentFormat(data) {
		return s, fmt.Errorf("%w: %s was written by a development version and cannot be upgraded: "+
			"stop all members and clients, empty the data directory of every member, "+
			"start them, and run `palisadectl recover --epoch N` with an N above the old cluster's epoch, so that tokens keep rising", ErrFormat, dir)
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
	case !ValidDirectory(s.Directory):
		err = fmt.Errorf("invalid directory ID %.64q", s.Directory)
	case s.Archiving != "" && !ValidDirectory(s.Archiving):
		err = fmt.Errorf("invalid directory ID %.64q", s.Archiving)
	case s.Incarnation == 0 || s.Incarnation > math.MaxInt64:
		err = fmt.Errorf("invalid incarnation %d", s.Incarnation)
	case s.Recovery != nil && s.Recovery.Validate() != nil:
		err = errors.New("invalid recovery plan")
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

// isDevelopmentFormat reports whether an identity file predates the first release. Those
// versions numbered their formats from 1 to 3, in the field "format". The released formats
// also start at 1, so they use the field "format_version".
func isDevelopmentFormat(data []byte) bool {
	var header struct {
		Format int `json:"format"`
	}
	err := json.Unmarshal(data, &header)
	return err == nil && header.Format != 0
}

// checkEmpty rejects a directory that has data but has lost its identity file. Open would
// otherwise draw a new ID, and the node would join as an empty directory while it runs on
// its old logs.
func checkEmpty(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.Name() == RaftDir || strings.HasPrefix(e.Name(), archivePrefix) {
			return fmt.Errorf("%w: %s has %s but no %s", ErrCorrupt, dir, e.Name(), identityFile)
		}
	}
	return err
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
	err := id.store(s)
	if err != nil && !osutil.IsShortage(err) && id.OnFailure != nil {
		id.OnFailure(err)
	}
	return err
}

// CheckPresent returns an error if the identity file, the lock file or one of the named entries has
// been deleted. Files that are open keep working then, so an idle node would not notice.
func (id *Identity) CheckPresent(names ...string) error {
	for _, name := range append([]string{identityFile, lockFile}, names...) {
		if _, err := os.Lstat(filepath.Join(id.Dir, name)); err != nil && !osutil.IsShortage(err) {
			return err
		}
	}
	return nil
}

func (id *Identity) store(s State) error {
	data, _ := json.MarshalIndent(s, "", " ") // every field can be encoded
	if err := writeSynced(id.Dir, identityFile, addChecksum(append(data, '\n'))); err != nil {
		return err
	}
	id.state.Store(&s)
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
