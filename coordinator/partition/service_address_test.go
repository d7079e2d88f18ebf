package partition

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/locktest"
)

// A learningHost is a member whose address a test can change.
type learningHost struct {
	bridge.CallHost
	address atomic.Pointer[string]
	changed wait.Signal
}

func (h *learningHost) Address() (string, <-chan struct{}) {
	changed := h.changed.Next()
	return *h.address.Load(), changed
}

func TestService_PublishesBetterAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		set := New(locktest.New(t, 1).Node(1).Coordinator(), "bank", 1)
		s := NewService[int](set, ServiceConfig{})
		host := &learningHost{CallHost: s.host}
		host.address.Store(new(""))
		s.host = host
		ctx, cancel := context.WithCancel(t.Context())
		returned := harness.Go(func() error {
			return s.Run(ctx, func(context.Context, int, *coordinator.Lease) (int, error) { return 0, nil })
		})
		learn := func(address string) Owner {
			host.address.Store(&address)
			host.changed.Broadcast()
			time.Sleep(2 * time.Second)
			owner, err := set.Owner(ctx, 0)
			require.NoError(t, err)
			return owner
		}

		require.Equal(t, "service=127.0.0.1:7400", learn("127.0.0.1:7400").Value)
		better := learn("10.0.0.1:7400")
		require.Equal(t, "service=10.0.0.1:7400", better.Value)
		require.Equal(t, better, learn("10.0.0.1:7400"), "the same address has restarted the partition")

		cancel()
		require.ErrorIs(t, harness.Receive(t, returned), context.Canceled)
	})
}
