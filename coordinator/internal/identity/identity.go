package identity

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/gofrs/flock"
	"github.com/google/uuid"

	"github.com/palisade-go/palisade/statemachine"
)

// Format is the version of the data directory's layout.
const Format = 2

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

const (
	identityFile    = "identity.json"
	incarnationFile = "incarnation"
	lockFile        = "LOCK"
)

// Subdirectories for the state machines and the Raft log.
const (
	MachinesDir = "machines"
	RaftDir     = "raft"
)

// Identity is an open data directory. It stays locked until Close.
type Identity struct {
	Dir         string
	Node        statemachine.NodeID
	Directory   statemachine.DirectoryID
	Incarnation statemachine.Incarnation
	// Bootstrap is the stored config. In a migrated directory, its epoch can exceed
	// the configured one.
	Bootstrap Bootstrap
	// JustMigrated reports whether this Open completed a migration from format 1.
	JustMigrated bool
	// BootID distinguishes processes that run from copies of the directory and so
	// have the same incarnation.
	BootID BootID
	// Peers holds the records of the other members.
	Peers *Peers
	lock  *flock.Flock
}

// BootID is a random ID that is generated at each start.
type BootID [16]byte

// storedIdentity is the content of identity.json.
type storedIdentity struct {
	Format    int                 `json:"format"`
	Node      statemachine.NodeID `json:"node"`
	Directory string              `json:"directory"`
	Bootstrap Bootstrap           `json:"certificate"`
	// Migrating is set during a migration from format 1, while Directory and
	// Bootstrap still have their old values. Migrated is set afterwards.
	Migrating bool `json:"migrating,omitempty"`
	Migrated  bool `json:"migrated,omitempty"`
}

// Open locks the data directory, initializes it if it is missing or empty,
// verifies it against the configuration, migrates it if it is of format 1, and
// increments the incarnation. A directory that is in use or does not match the
// configuration is left unchanged.
func Open(dir string, node statemachine.NodeID, configured Bootstrap) (*Identity, error) {
	if err := makeDir(filepath.Clean(dir)); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	lock, err := lockDir(dir, os.O_RDWR|os.O_CREATE)
	if err != nil {
		return nil, err
	}
	if err := checkAccess(dir); err != nil {
		return nil, errors.Join(err, lock.Unlock())
	}
	id, err := open(dir, node, configured.normalized())
	if err != nil {
		return nil, errors.Join(err, lock.Unlock())
	}
	id.lock = lock
	return id, nil
}

// makeDir is like os.MkdirAll but syncs each new directory entry. Otherwise a
// crash could lose the directory along with its synced files.
func makeDir(dir string) error {
	parent := filepath.Dir(dir)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) || parent == dir {
		return os.MkdirAll(dir, 0o700) // a no-op unless there is an error to report
	}
	if err := makeDir(parent); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil && !errors.Is(err, fs.ErrExist) {
		return err
	}
	return syncDir(parent)
}

// syncDir makes the entries of a directory durable.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}

// errNeverJoined accompanies a mismatch that probably comes from a misconfigured
// first start. The advice holds only until a peer has recorded the directory.
var errNeverJoined = errors.New("this data directory has never connected to a peer and can safely be deleted")

func neverJoined(dir string, s storedIdentity) bool {
	// A migration resets the peer records, but the directory still holds the epoch.
	if s.needsMigration() || s.Migrated || len(s.Bootstrap.Members) <= 1 {
		return false
	}
	peers, err := openPeers(dir)
	if err != nil {
		return false
	}
	admitted, records := peers.snapshot()
	return !admitted && len(records) == 0
}

func open(dir string, node statemachine.NodeID, configured Bootstrap) (*Identity, error) {
	s, err := read(dir)
	if errors.Is(err, fs.ErrNotExist) {
		s, err = create(dir, node, configured)
	}
	if err != nil {
		return nil, err
	}
	if s.isEpochAlias(configured.Epoch) {
		configured.Epoch = s.Bootstrap.Epoch
	}
	var problems []error
	if s.Node != node {
		problems = append(problems, &MismatchError{dir, "node", fmt.Sprint(s.Node), fmt.Sprint(node)})
	}
	if problems = append(problems, s.Bootstrap.mismatches(dir, configured)...); len(problems) > 0 {
		if neverJoined(dir, s) {
			problems = append(problems, errNeverJoined)
		}
		return nil, errors.Join(problems...)
	}
	migrating := s.needsMigration()
	if migrating {
		if s, err = migrate(dir, s); err != nil {
			return nil, err
		}
	}
	id := &Identity{Dir: dir, Node: node, Bootstrap: s.Bootstrap, JustMigrated: migrating}
	if err := parseID(s.Directory, id.Directory[:]); err != nil {
		return nil, fmt.Errorf("%w: %s: directory: %w", ErrCorrupt, filepath.Join(dir, identityFile), err)
	}
	if _, err := rand.Read(id.BootID[:]); err != nil {
		return nil, fmt.Errorf("generate boot ID: %w", err)
	}
	if id.Peers, err = openPeers(dir); err != nil {
		return nil, err
	}
	id.Incarnation, err = nextIncarnation(dir)
	return id, err
}

func read(dir string) (storedIdentity, error) {
	path := filepath.Join(dir, identityFile)
	data, err := readBounded(path)
	if err != nil {
		return storedIdentity{}, err
	}
	var s storedIdentity
	if err := json.Unmarshal(data, &s); err != nil {
		return storedIdentity{}, fmt.Errorf("%w: %s: %w", ErrCorrupt, path, err)
	}
	if s.Format > Format {
		return storedIdentity{}, fmt.Errorf("%w: %s is of format %d, this version reads up to %d", ErrFormat, dir, s.Format, Format)
	}
	if s.Format < legacyFormat {
		return storedIdentity{}, fmt.Errorf("%w: %s: format %d", ErrCorrupt, path, s.Format)
	}
	return s, nil
}

// maxFileBytes is far above the size of any valid file.
const maxFileBytes = 64 << 10

// readBounded reads a file of at most maxFileBytes.
func readBounded(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	data, err := io.ReadAll(io.LimitReader(f, maxFileBytes+1))
	if err = errors.Join(err, f.Close()); err != nil {
		return nil, fmt.Errorf("data directory: %w", err)
	}
	if len(data) > maxFileBytes {
		return nil, fmt.Errorf("%w: %s has more than %d bytes", ErrCorrupt, path, maxFileBytes)
	}
	return data, nil
}

// checkNotLost returns ErrCorrupt if any file named in later exists. Those files
// are created after the missing one, so their existence means that it was lost.
func checkNotLost(dir, missing string, later ...string) error {
	for _, name := range later {
		switch _, err := os.Lstat(filepath.Join(dir, name)); {
		case err == nil:
			return fmt.Errorf("%w: %s has %s but no %s", ErrCorrupt, dir, name, missing)
		case !errors.Is(err, fs.ErrNotExist):
			return fmt.Errorf("data directory: %w", err)
		}
	}
	return nil
}

// create writes the identity of a new directory. It rejects a directory that has
// lost its identity file, because a reinitialized node could vote twice.
func create(dir string, node statemachine.NodeID, configured Bootstrap) (storedIdentity, error) {
	if err := checkNotLost(dir, identityFile, incarnationFile, peersFile, MachinesDir, RaftDir, ArchiveDir); err != nil {
		return storedIdentity{}, err
	}
	s := newIdentity(node, configured)
	return s, s.write(dir)
}

// newIdentity returns an identity with a random directory ID.
func newIdentity(node statemachine.NodeID, bootstrap Bootstrap) storedIdentity {
	var raw statemachine.DirectoryID
	_, _ = rand.Read(raw[:]) // never fails
	return storedIdentity{Format: Format, Node: node, Directory: raw.String(), Bootstrap: bootstrap}
}

func (s storedIdentity) write(dir string) error {
	data, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("encode identity: %w", err)
	}
	return writeSynced(dir, identityFile, append(data, '\n'))
}

// nextIncarnation durably increments the incarnation and returns it.
func nextIncarnation(dir string) (statemachine.Incarnation, error) {
	path := filepath.Join(dir, incarnationFile)
	last := uint64(0)
	data, err := readBounded(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		// If the file was lost, restarting from 1 would reuse lease IDs.
		if err := checkNotLost(dir, incarnationFile, MachinesDir, RaftDir); err != nil {
			return 0, err
		}
	case err != nil:
		return 0, err
	default:
		if last, err = strconv.ParseUint(strings.TrimSpace(string(data)), 10, 63); err != nil {
			return 0, fmt.Errorf("%w: %s: %w", ErrCorrupt, path, err)
		}
	}
	next := last + 1
	return statemachine.Incarnation(next), writeSynced(dir, incarnationFile, []byte(strconv.FormatUint(next, 10)+"\n"))
}

// writeSynced replaces a file atomically and durably.
func writeSynced(dir, name string, data []byte) error {
	path := filepath.Join(dir, name)
	if err := replaceFile(path+".new", path, data); err != nil {
		return fmt.Errorf("writing %s: %w", path, err)
	}
	if err := syncDir(dir); err != nil {
		return fmt.Errorf("writing %s: %w", path, err)
	}
	return nil
}

// replaceFile writes and syncs temp, then renames it to path.
func replaceFile(temp, path string, data []byte) error {
	f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	return os.Rename(temp, path)
}

// HostID returns a member's Dragonboat NodeHostID. It is a version 5 UUID derived
// from the cluster name and node ID, so it does not depend on addresses.
func HostID(cluster string, node statemachine.NodeID) string {
	return uuid.NewSHA1(uuid.NameSpaceURL, fmt.Appendf(nil, "palisade:%s:%d", cluster, node)).String()
}

// Close unlocks the directory. Later writes through Peers fail with ErrClosed.
func (id *Identity) Close() error {
	id.Peers.close()
	return id.lock.Unlock()
}
