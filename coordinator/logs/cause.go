package logs

import (
	"context"
	"errors"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
)

// fixed are errors whose text is always the same.
var fixed = []error{
	coordinator.ErrUnavailable, coordinator.ErrQueueFull, coordinator.ErrLocked, coordinator.ErrLeaseLost, coordinator.ErrClosed,
	context.DeadlineExceeded, context.Canceled,
}

// causeOf returns what is known of an error without the texts that may have a key or
// an id in them: the fixed errors in it, and what is about nodes and disks. It is
// empty if nothing is left.
func causeOf(err error) string {
	var parts []string
	for _, known := range fixed {
		if errors.Is(err, known) {
			parts = append(parts, known.Error())
		}
	}
	var refused *coordinator.PeerRejectedError
	if errors.As(err, &refused) {
		parts = append(parts, refused.Error())
	}
	var space *coordinator.DiskSpaceError
	if errors.As(err, &space) {
		parts = append(parts, space.Error())
	}
	return strings.Join(parts, "; ")
}
