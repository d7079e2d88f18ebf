package history

import (
	"cmp"
	"context"
	"errors"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// lockInvalid makes a request that is just outside one of the limits. The process must refuse
// it without sending it. The history does not record the call, so key must have no other use.
func (w *Worker) lockInvalid(ctx context.Context, key string) {
	type invalid struct {
		name   string
		option coordinator.AcquireOption
	}
	maxTTL := cmp.Or(w.MaxTTL, protocol.MaxTTL)
	request := Pick(w.Rand,
		invalid{"short TTL", coordinator.WithTTL(w.MinTTL - 1)},
		invalid{"long TTL", coordinator.WithTTL(maxTTL + 1)},
		invalid{"short max hold", coordinator.WithMaxHold(w.MinTTL - 1)},
		invalid{"long lock-delay", coordinator.WithLockDelay(maxTTL - w.TTL + 1)},
		invalid{"long minimum hold", coordinator.WithMinHold(statemachine.MaxMinHold + 1)},
		invalid{"too many permits", coordinator.WithPermits(2, 1)},
		invalid{"shared key outside the request", coordinator.WithSharedKeys(key + "other")},
		invalid{"long metadata", coordinator.WithMetadata(strings.Repeat("m", statemachine.MaxMetadataBytes+1))},
		invalid{"long request ID", coordinator.WithRequestID(strings.Repeat("i", statemachine.MaxRequestIDBytes+1))},
	)
	// A client learns some of the limits when it first connects.
	connected := w.Coordinator.Status().ClusterID != 0
	lease, err := w.Coordinator.TryAcquire(ctx, key, request.option)
	var e *coordinator.Error
	switch {
	case !errors.As(err, &e) || e.Outcome != coordinator.OutcomeNotApplied:
		w.report("invalid request (%s) was sent: %v", request.name, err)
		if err == nil {
			_ = lease.ReleaseAsync()
		}
	case errors.Is(err, coordinator.ErrInvalid):
		w.Counters.Invalid.Add(1)
	case connected:
		w.report("invalid request (%s) returned %v", request.name, err)
	}
}
