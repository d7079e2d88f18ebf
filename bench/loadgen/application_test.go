package loadgen

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A system that rejects acquires at once must not appear fast.
func TestRunApplication_FailedAcquireCountsAsTimeout(t *testing.T) {
	reject := func(context.Context, string) (func(context.Context) error, error) {
		return nil, errors.New("unavailable")
	}
	plan := ApplicationPlan{Duration: 50 * time.Millisecond, PairsPerSecond: 1000}
	result := RunApplication(plan, reject).Stop()
	require.InDelta(t, 50, result.Failures, 20)
	require.EqualValues(t, result.Failures, result.Acquire.Count())
	require.GreaterOrEqual(t, result.Acquire.Quantile(0.5), CallTimeout)
}
