package partition_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/token"
)

// forwardSlowly starts a call whose forward is answered after d, and returns once that has begun.
func (f *fixture) forwardSlowly(router *partition.Router[*state], d time.Duration) <-chan error {
	began := make(chan struct{})
	result := harness.Go(func() error {
		return router.Do(f.Context(), "a", doNothing, func(ctx context.Context, _ partition.Owner) error {
			close(began)
			select {
			case <-time.After(d):
				return nil
			case <-ctx.Done():
				return ctx.Err()
			}
		})
	})
	<-began
	return result
}

func TestDo_OwnerFreezes(t *testing.T) {
	for name, freeze := range map[string]func(*fixture, *process, int){
		"successor": func(f *fixture, p *process, _ int) {
			f.join(1)
			p.Kill()
		},
		// The router sees the roster only before the old start has left, and after the new has
		// joined.
		"replaced unseen": func(f *fixture, p *process, caller int) {
			f.cluster.Isolate(caller)
			p.Kill()
			time.Sleep(afterExpiry)
			f.crash(p)
			time.Sleep(soon)
			f.cluster.Heal()
		},
	} {
		t.Run(name, func(t *testing.T) {
			runServing(t, func(f *fixture, p *process, _ *state) {
				node, router := f.caller(f.count)
				result := f.forwardSlowly(router, time.Minute)
				began := time.Now()
				freeze(f, p, node.ID())

				err := <-result
				require.ErrorIs(f, err, token.ErrUnknownOutcome)
				require.NotErrorIs(f, err, context.Canceled)
				require.ErrorContains(f, err, p.value())
				require.Less(f, time.Since(began), 2*afterExpiry)
				f.stateOf(router, "a")
			})
		})
	}
}

func TestDo_ForwardOutlastsOtherEvents(t *testing.T) {
	const forwardTime = 30 * time.Second
	for name, event := range map[string]func(*fixture, harness.PolicyFile){
		"owner stops shortly before it answers": func(f *fixture, _ harness.PolicyFile) {
			time.Sleep(forwardTime - 4*time.Second)
			f.stop(f.processes[0])
		},
		"another process restarts": func(f *fixture, _ harness.PolicyFile) {
			f.stop(f.start(f.count))
			f.crash(f.start(f.count))
		},
		"outage": func(f *fixture, _ harness.PolicyFile) {
			f.cluster.Isolate(1)
			time.Sleep(6 * time.Second)
			f.cluster.Heal()
		},
		"watch fails": func(f *fixture, policy harness.PolicyFile) {
			policy.Set(f, `"caller": {"read": ["other"]}`)
			time.Sleep(forwardTime / 2)
			policy.Set(f, "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			policy := harness.NewPolicyFile(t, "")
			run(t, 1, 1, func(f *fixture) {
				f.join(1)
				node := f.cluster.AddClient(func(cfg *coordinator.ClientConfig) { cfg.Name = "caller" })
				router := partition.NewRouter[*state](partition.New(node.Coordinator(), "orders", f.count))
				result := f.forwardSlowly(router, forwardTime)
				event(f, policy)
				require.NoError(f, <-result)
			}, policy.Option())
		})
	}
}
