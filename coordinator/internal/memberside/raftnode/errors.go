package raftnode

import (
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftdir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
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
	// leader that can serve the request in time.
	ErrNotReady = errors.New("raftnode: not ready")
)

func unknownGroupError(group statemachine.GroupID) error {
	return fmt.Errorf("%w %d", ErrUnknownGroup, group)
}

// Errors returned by Open and Update, besides those of package raftdir.
var (
	// ErrRolledBack means that the directory lacks state that other members know it had.
	ErrRolledBack = protocol.ErrRolledBack
	// ErrEngine means that Dragonboat failed for any other reason.
	ErrEngine = errors.New("raftnode: Dragonboat error")
)

// startError translates a startup error from Dragonboat or the log store.
func startError(dir string, err error) error {
	if classified := raftdir.Classify(dir, err); classified != nil {
		return classified
	}
	return fmt.Errorf("%w: %s: %w", ErrEngine, dir, err)
}
