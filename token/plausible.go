package token

import (
	"fmt"
	"time"
)

// counterOrigin is the time at which the clock that raises counters reads zero.
var counterOrigin = time.Date(2026, time.January, 1, 0, 0, 0, 0, time.UTC)

// maxCounterLead is how far a plausible counter can be ahead of the clock. It allows for wrong
// clocks, and for groups that use more than a million tokens per second.
const maxCounterLead = 10 * 365 * 24 * time.Hour

// CheckPlausible returns an error wrapping [ErrInvalid] if a cluster whose epoch is at most
// maxEpoch is unlikely to have issued t by the time now. Call it before you pass a token from
// another process to a guard, because a token that is too high makes those of all holders stale.
//
// Counters follow the number of microseconds since 2026; see the package documentation. A counter
// is plausible if it is at most ten years ahead. That excludes the highest token, a Unix time in
// microseconds and almost all random numbers. It does not exclude a token that is only somewhat
// too high. Only the cluster can tell whether it has issued such a token.
func (t Token) CheckPlausible(maxEpoch uint64, now time.Time) error {
	if err := t.check(); err != nil {
		return err
	}
	if t.Epoch() > maxEpoch {
		return fmt.Errorf("%w: %s is implausible: its epoch %d is above %d: if `palisadectl status` shows that epoch, raise the limit",
			ErrInvalid, t, t.Epoch(), maxEpoch)
	}
	elapsed := max(0, now.Sub(counterOrigin))
	if limit := uint64(elapsed.Microseconds() + maxCounterLead.Microseconds()); t.Counter() > limit {
		return fmt.Errorf("%w: %s is implausible: its counter %d is above %d: if the cluster has issued it, "+
			"correct the clocks here and on the members, and then start a new epoch with `palisadectl recover --epoch`",
			ErrInvalid, t, t.Counter(), limit)
	}
	return nil
}
