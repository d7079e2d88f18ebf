package wait

import (
	"math/rand/v2"
	"time"
)

// Backoff produces the delays between attempts. Their upper bound doubles from Base to Limit,
// which must both be at least 2 ns.
//
// Each delay is a random time between half of the bound and all of it. Processes that lose a
// connection at the same moment would otherwise keep retrying at the same moments.
type Backoff struct {
	Base, Limit time.Duration

	bound time.Duration // of the last delay
}

// Next returns the delay before the next attempt.
func (b *Backoff) Next() time.Duration {
	b.bound = min(max(b.Base, 2*b.bound), b.Limit)
	return b.bound/2 + rand.N(b.bound/2)
}

// Reset makes the next delay the first one.
func (b *Backoff) Reset() { b.bound = 0 }
