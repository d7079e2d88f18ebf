package guard

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	minBackoff = 2 * time.Millisecond
	maxBackoff = 250 * time.Millisecond
)

// backoffLimit returns the longest delay after attempt n, counting from 1.
func backoffLimit(n int) time.Duration {
	const maxDoublings = 7 // reaches maxBackoff without overflowing
	return min(maxBackoff, minBackoff<<min(n-1, maxDoublings))
}

// Backoff sleeps after attempt n, counting from 1, or until ctx is done. The delay is random, and
// its limit doubles from 2 ms to 250 ms.
//
// It returns ctx.Err(), even if the delay has elapsed too. Another attempt would fail at once, and
// its error would replace the one that caused the retry.
func Backoff(ctx context.Context, n int) error {
	timer := time.NewTimer(1 + rand.N(backoffLimit(n)))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err()
}
