package identity

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/palisade-go/palisade/token"
)

// legacyFormat is the format of directories whose logs and state machines this
// version cannot read. Open migrates them; see decision 39.
const legacyFormat = 1

// ArchiveDir is the subdirectory that holds the complete format 1 directory after
// a migration. Nothing reads it.
const ArchiveDir = "format1"

// archivedFiles are moved to ArchiveDir. Without peers.json, the directory must
// be admitted by every peer again, which proves that the old cluster has stopped.
var archivedFiles = []string{MachinesDir, RaftDir, peersFile, incarnationFile}

func (s storedIdentity) needsMigration() bool { return s.Format == legacyFormat || s.Migrating }

// isEpochAlias reports whether epoch may be configured in place of the stored one.
// The epochs before and after a migration are both accepted, so that the
// configuration can be updated at any time, or never.
func (s storedIdentity) isEpochAlias(epoch uint64) bool {
	if s.needsMigration() {
		return epoch == s.Bootstrap.Epoch+1
	}
	return s.Migrated && epoch+1 == s.Bootstrap.Epoch
}

// migrate starts or resumes a migration and returns the new identity.
func migrate(dir string, s storedIdentity) (storedIdentity, error) {
	if s.Bootstrap.Epoch >= token.MaxEpoch {
		return s, fmt.Errorf("%w: %s cannot be migrated because its epoch %d is the maximum; "+
			"keep the previous version, or bootstrap a new cluster and reset the fences of all resources", ErrFormat, dir, s.Bootstrap.Epoch)
	}
	if archived, _ := os.ReadDir(filepath.Join(dir, ArchiveDir)); len(archived) > 0 && !s.Migrating {
		return s, fmt.Errorf("%w: %s is of format %d, but its subdirectory %s shows an earlier migration; a restored backup cannot be used",
			ErrCorrupt, dir, legacyFormat, ArchiveDir)
	}
	for _, step := range migrationSteps(dir, s) {
		if err := step(); err != nil {
			return s, fmt.Errorf("migrate data directory %s: %w", dir, err)
		}
	}
	return read(dir)
}

// migrationSteps returns the steps of a migration. Each is atomic and durable.
// All but the last are idempotent, so an interrupted migration repeats them.
func migrationSteps(dir string, s storedIdentity) []func() error {
	archive := filepath.Join(dir, ArchiveDir)
	legacy, started := s, s
	legacy.Format, legacy.Migrating = legacyFormat, false
	started.Format, started.Migrating = Format, true

	// The new directory ID is random, so peers reject a copy of the old directory
	// that is migrated later.
	next := newIdentity(s.Node, s.Bootstrap)
	next.Bootstrap.Epoch++
	next.Migrated = true

	steps := []func() error{
		// The format changes first, so that an old binary never opens partial data.
		func() error { return started.write(dir) },
		func() error { return makeDir(archive) },
		func() error { return legacy.write(archive) },
	}
	for _, name := range archivedFiles {
		steps = append(steps, func() error { return moveSynced(dir, archive, name) })
	}
	return append(steps, func() error { return next.write(dir) })
}

// moveSynced durably moves name, if it exists, from one directory to another.
func moveSynced(from, to, name string) error {
	if err := os.Rename(filepath.Join(from, name), filepath.Join(to, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return errors.Join(syncDir(to), syncDir(from))
}
