package identity

import (
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path/filepath"
	"sync"

	"github.com/palisade-go/palisade/statemachine"
)

// PeerRecord is the identity that a peer presented in a handshake.
type PeerRecord struct {
	Directory   statemachine.DirectoryID
	Incarnation statemachine.Incarnation
	BootID      BootID
}

// Peers stores the latest record of each peer. Changes are synced before they
// become visible. It is safe for concurrent use.
type Peers struct {
	dir string

	// writeMu serializes writes and is acquired before mu. Readers take only mu, so
	// they never wait for the disk.
	writeMu sync.Mutex
	closed  bool // guarded by writeMu

	mu       sync.Mutex
	admitted bool
	records  map[statemachine.NodeID]PeerRecord
}

// peersFile is created before the stores and is always replaced atomically.
const peersFile = "peers.json"

// storedPeers is the content of peers.json.
type storedPeers struct {
	Admitted bool                                 `json:"admitted"`
	Records  map[statemachine.NodeID]storedRecord `json:"met"`
}

type storedRecord struct {
	Directory   string                   `json:"directory"`
	Incarnation statemachine.Incarnation `json:"incarnation"`
	BootID      string                   `json:"start"`
}

// openPeers reads peers.json, or creates it in a new directory. A lost file is an
// error, because without it the node could accept a wiped member.
func openPeers(dir string) (*Peers, error) {
	p := &Peers{dir: dir, records: map[statemachine.NodeID]PeerRecord{}}
	path := filepath.Join(dir, peersFile)
	data, err := readBounded(path)
	if errors.Is(err, fs.ErrNotExist) {
		if err := checkNotLost(dir, peersFile, incarnationFile, MachinesDir, RaftDir); err != nil {
			return nil, err
		}
		return p, p.write(false, p.records)
	}
	if err != nil {
		return nil, err
	}
	var s storedPeers
	if err := json.Unmarshal(data, &s); err != nil {
		return nil, fmt.Errorf("%w: %s: %w", ErrCorrupt, path, err)
	}
	if s.Records == nil {
		return nil, fmt.Errorf("%w: %s: peer records missing", ErrCorrupt, path)
	}
	for node, m := range s.Records {
		record := PeerRecord{Incarnation: m.Incarnation}
		if err := errors.Join(parseID(m.Directory, record.Directory[:]), parseID(m.BootID, record.BootID[:])); err != nil {
			return nil, fmt.Errorf("%w: %s: node %d: %w", ErrCorrupt, path, node, err)
		}
		p.records[node] = record
	}
	p.admitted = s.Admitted
	return p, nil
}

// parseID decodes a hexadecimal ID of exactly len(to) bytes.
func parseID(text string, to []byte) error {
	raw, err := hex.DecodeString(text)
	if err != nil || len(raw) != len(to) {
		return fmt.Errorf("%q is not a %d-byte ID", text, len(to))
	}
	copy(to, raw)
	return nil
}

// ErrClosed is returned for writes after Identity.Close.
var ErrClosed = errors.New("data directory closed")

// close waits for a write in progress and rejects later ones, because another
// process may own the directory by then.
func (p *Peers) close() {
	p.writeMu.Lock()
	defer p.writeMu.Unlock()
	p.closed = true
}

// write replaces the file.
func (p *Peers) write(admitted bool, records map[statemachine.NodeID]PeerRecord) error {
	s := storedPeers{Admitted: admitted, Records: map[statemachine.NodeID]storedRecord{}}
	for node, record := range records {
		s.Records[node] = storedRecord{record.Directory.String(), record.Incarnation, hex.EncodeToString(record.BootID[:])}
	}
	data, err := json.MarshalIndent(s, "", "  ")
	if err != nil {
		return fmt.Errorf("encode peer records: %w", err)
	}
	return writeSynced(p.dir, peersFile, append(data, '\n'))
}

// Admitted reports whether every peer has accepted this directory.
func (p *Peers) Admitted() bool {
	admitted, _ := p.snapshot()
	return admitted
}

// Admit durably records that every peer has accepted this directory.
func (p *Peers) Admit() error {
	p.writeMu.Lock()
	defer p.writeMu.Unlock()
	admitted, records := p.snapshot()
	if admitted {
		return nil
	}
	return p.replace(true, records)
}

// Lookup returns the latest record of a peer.
func (p *Peers) Lookup(node statemachine.NodeID) (PeerRecord, bool) {
	_, records := p.snapshot()
	record, known := records[node]
	return record, known
}

// Record durably stores a peer's record if check accepts it. The check receives
// the previous record and is atomic with the update. If the check or the write
// fails, Record returns the error and Lookup still returns the previous record.
func (p *Peers) Record(node statemachine.NodeID, record PeerRecord, check func(before PeerRecord, known bool) error) error {
	if before, known := p.Lookup(node); known && before == record {
		return check(before, known) // unchanged, so do not wait for writers
	}
	p.writeMu.Lock()
	defer p.writeMu.Unlock()
	admitted, records := p.snapshot()
	before, known := records[node]
	if err := check(before, known); err != nil {
		return err
	}
	records = maps.Clone(records)
	records[node] = record
	return p.replace(admitted, records)
}

// snapshot returns the current state. The map is copy-on-write.
func (p *Peers) snapshot() (bool, map[statemachine.NodeID]PeerRecord) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.admitted, p.records
}

// replace writes the file and then publishes the new state. The caller holds
// writeMu.
func (p *Peers) replace(admitted bool, records map[statemachine.NodeID]PeerRecord) error {
	if p.closed {
		return ErrClosed
	}
	if err := p.write(admitted, records); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.admitted, p.records = admitted, records
	return nil
}
