package integration

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/internal/testutil"
)

// The snapshot takes many times longer than any step of a membership change may.
func TestMembership_AddMemberOverSlowLink(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const leases = 1000
		const bytesPerSecond = 125_000 // 1 Mbit/s
		c := harness.New(t, 3, harness.Layout(1, 0), locktest.WithSnapshotEntries(harness.SnapshotEntries))
		operator := c.Node(1).Coordinator()
		metadata := strings.Repeat("m", 1000)
		for i := range leases {
			c.Node(1).Acquire(t, fmt.Sprint("held ", i), coordinator.WithMetadata(metadata))
		}

		added := c.AddNode()
		for from := 1; from <= 3; from++ {
			c.Limit(from, added.ID(), bytesPerSecond)
		}
		require.NoError(t, admin.Resize(harness.Context(t), operator, 4))
		start := time.Now()
		for added.Stats().SnapshotsInstalled == 0 {
			require.Less(t, time.Since(start), time.Minute)
			nextToken(t, operator)
			time.Sleep(50 * time.Millisecond)
		}
		requireVoters(t, operator, 1, 2, 3, 4)
		took := time.Since(start)
		t.Logf("the new member votes after %v", took)
		require.Greater(t, took, leases*time.Duration(len(metadata))*time.Second/bytesPerSecond)
		require.EqualValues(t, 1, added.Stats().SnapshotsInstalled)
	})
}
