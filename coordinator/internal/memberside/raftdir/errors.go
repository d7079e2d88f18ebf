package raftdir

import (
	"errors"
	"fmt"
	"strings"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
)

var (
	// ErrStraySettings means that a dragonboat-*-settings.json file in the working
	// directory would override Dragonboat's settings.
	ErrStraySettings = errors.New("raftdir: unexpected Dragonboat settings file")
	// ErrHostName means that the host name cannot be used as a file name.
	ErrHostName = errors.New("raftdir: unusable host name")
	// ErrFormat means that another version or program has written the directory.
	ErrFormat = errors.New("raftdir: incompatible format")
	// ErrLocked means that another process has the directory open.
	ErrLocked = errors.New("raftdir: directory locked")
	// ErrCorrupt means that a file is damaged or missing, or belongs to another node or cluster.
	ErrCorrupt = errors.New("raftdir: damaged or missing file")
)

// startErrors maps Dragonboat's startup errors by their text, because it does not
// export them.
var startErrors = []struct {
	text   string
	reason error
	advice string
}{
	{"hostname changed", ErrFormat, "the directory was written by another program"},
	{"NodeHostID changed", ErrCorrupt, "each node needs its own directory"},
	{"not the owner of the data directory", ErrCorrupt, "each node needs its own directory"},
	{"deployment ID changed", ErrCorrupt, "the directory belongs to another cluster"},
	{"failed to lock data directory", ErrLocked, "another process uses the directory, or the lock file cannot be created"},
	{"hard setting changed", ErrFormat, "the directory was written by another version"},
	{"hard.go settings changed", ErrFormat, "the directory was written by another version"},
	{"DefaultNodeRegistryEnabled changed", ErrFormat, "the directory was written by another program"},
}

// Classify wraps a startup error of Dragonboat or the log store in the error of this package that
// describes it. It returns nil if none does.
func Classify(dir string, err error) error {
	var format *raftlog.FormatError
	switch {
	case errors.As(err, &format):
		return fmt.Errorf("%w: %w", ErrFormat, err) // err already names the directory
	case errors.Is(err, raftlog.ErrInUse):
		return fmt.Errorf("%w: %w", ErrLocked, err)
	case errors.Is(err, raftlog.ErrCorrupt):
		return fmt.Errorf("%w: %w", ErrCorrupt, err)
	}
	text := err.Error()
	for _, r := range startErrors {
		if strings.Contains(text, r.text) {
			return fmt.Errorf("%w: %s: %w (%s)", r.reason, dir, err, r.advice)
		}
	}
	return nil
}
