package raftnode

import (
	"errors"
	"fmt"
	"strings"

	"github.com/palisade-go/palisade/coordinator/internal/member/raftlog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Outcomes of an unconfirmed proposal.
var (
	// ErrNotApplied means that the proposal was not applied and never will be.
	ErrNotApplied = errors.New("raftnode: not applied")
	// ErrUnknownOutcome means that the proposal may have been applied, may be
	// applied later, or may be lost.
	ErrUnknownOutcome = errors.New("raftnode: outcome unknown")
)

// Errors returned by the methods of Node.
var (
	// ErrClosed means that the Node is closed or closing.
	ErrClosed = errors.New("raftnode: closed")
	// ErrUnknownGroup means that the Node has no replica of the group. Users see its text, for
	// example on a member that has lost its data.
	ErrUnknownGroup = errors.New("member has no replica of group")
	// ErrAbandoned means that the Node has failed and some of its goroutines cannot be stopped.
	ErrAbandoned = errors.New("raftnode: Dragonboat cannot be stopped")
	// ErrNotReady means that the replica is starting, is overloaded, or has no
	// leader that can serve the request.
	ErrNotReady = errors.New("raftnode: not ready")
)

func unknownGroupError(group statemachine.GroupID) error {
	return fmt.Errorf("%w %d", ErrUnknownGroup, group)
}

// Errors returned by Open and Update.
var (
	// ErrStraySettings means that a dragonboat-*-settings.json file in the working
	// directory would override Dragonboat's settings.
	ErrStraySettings = errors.New("raftnode: unexpected Dragonboat settings file")
	// ErrHostChanged means that another program has bound the directory to a
	// different host name.
	ErrHostChanged = errors.New("raftnode: host name changed")
	// ErrHostName means that the host name cannot be used as a file name.
	ErrHostName = errors.New("raftnode: unusable host name")
	// ErrDeployment means that the directory belongs to another cluster.
	ErrDeployment = errors.New("raftnode: deployment ID mismatch")
	// ErrIdentity means that the directory belongs to another node.
	ErrIdentity = errors.New("raftnode: node identity mismatch")
	// ErrLogStore means that the directory holds another log store type or format.
	ErrLogStore = errors.New("raftnode: incompatible log store")
	// ErrEngineSettings means that the directory was created with different
	// Dragonboat settings.
	ErrEngineSettings = errors.New("raftnode: incompatible Dragonboat settings")
	// ErrLocked means that another process has the directory open.
	ErrLocked = errors.New("raftnode: directory locked")
	// ErrCorrupt means that the log or a metadata file is corrupt.
	ErrCorrupt = errors.New("raftnode: directory corrupt")
	// ErrTorn means that the log and the store are inconsistent, because one of
	// them was lost or restored from a backup.
	ErrTorn = errors.New("raftnode: log and store are inconsistent")
	// ErrRolledBack means that the directory lacks state that other members know it had.
	ErrRolledBack = protocol.ErrRolledBack
	// ErrLogConflict means that a group has continued without entries that this node has committed.
	ErrLogConflict = errors.New("log conflicts with the leader's")
	// ErrEngine means that Dragonboat failed for any other reason.
	ErrEngine = errors.New("raftnode: Dragonboat error")
)

// startErrors maps Dragonboat's startup errors by their text, because it does not
// export them.
var startErrors = []struct {
	text   string
	reason error
	advice string
}{
	{"hostname changed", ErrHostChanged, "the directory was written by another program"},
	{"NodeHostID changed", ErrIdentity, "each node needs its own directory"},
	{"not the owner of the data directory", ErrIdentity, "each node needs its own directory"},
	{"deployment ID changed", ErrDeployment, "the directory belongs to another cluster"},
	{"failed to lock data directory", ErrLocked, "another process uses the directory, or the lock file cannot be created"},
	{"hard setting changed", ErrEngineSettings, "the directory was written by another version"},
	{"hard.go settings changed", ErrEngineSettings, "the directory was written by another version"},
	{"DefaultNodeRegistryEnabled changed", ErrEngineSettings, "the directory was written by another program"},
}

// startError translates a startup error from Dragonboat or the log store.
func startError(dir string, err error) error {
	var format *raftlog.FormatError
	switch {
	case errors.As(err, &format):
		return fmt.Errorf("%w: %w", ErrLogStore, err) // err already names the directory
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
	return fmt.Errorf("%w: %s: %w", ErrEngine, dir, err)
}
