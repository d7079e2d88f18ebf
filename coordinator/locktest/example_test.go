package locktest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/token"
)

// t is the T of the running example. Each example is the body of a test, and
// TestExamples runs it as one.
var t *testing.T

func TestExamples(outer *testing.T) {
	for name, example := range map[string]func(){
		"package":            Example,
		"Cluster.AddClient":  ExampleCluster_AddClient,
		"Cluster.Isolate":    ExampleCluster_Isolate,
		"Cluster.MoveLeader": ExampleCluster_MoveLeader,
		"New":                ExampleNew,
		"Node.Wipe":          ExampleNode_Wipe,
		"Clock.Advance":      ExampleClock_Advance,
		"Clock.Freeze":       ExampleClock_Freeze,
	} {
		outer.Run(name, func(inner *testing.T) {
			t = inner
			example()
		})
	}
}

// This test checks that a job stops when its lease is lost. Like the other
// examples, it is the body of a test function with the parameter t.
func Example() {
	synctest.Test(t, func(t *testing.T) {
		cluster := locktest.New(t, 3)

		// job is the code under test. It works once a second until ctx is canceled.
		job := func(ctx context.Context, _ *coordinator.Lease) error {
			for {
				select {
				case <-ctx.Done():
					return ctx.Err()
				case <-time.After(time.Second):
				}
			}
		}
		stopped := make(chan error, 1)
		go func() { stopped <- cluster.Node(1).Coordinator().Do(t.Context(), "export", job) }()

		time.Sleep(2 * coordinator.DefaultTTL)
		if len(stopped) > 0 {
			t.Fatalf("the job stopped without a fault: %v", <-stopped)
		}

		cluster.Isolate(1)
		time.Sleep(coordinator.DefaultTTL)
		if len(stopped) == 0 {
			t.Fatal("the job outlived its lease")
		}
		if err := <-stopped; !errors.Is(err, coordinator.ErrLeaseLost) {
			t.Errorf("Do returned %v, want ErrLeaseLost", err)
		}
	})
}

// An isolated holder loses its lease before the key is granted again with a
// higher token.
func ExampleCluster_Isolate() {
	synctest.Test(t, func(t *testing.T) {
		cluster := locktest.New(t, 3)
		first, err := cluster.Node(1).Coordinator().Acquire(t.Context(), "export")
		if err != nil {
			t.Fatal(err)
		}
		cluster.Isolate(1)
		second, err := cluster.Node(2).Coordinator().Acquire(t.Context(), "export")
		if err != nil {
			t.Fatal(err)
		}
		if first.Held() {
			t.Error("both leases are held")
		}
		if second.Token() <= first.Token() {
			t.Error("the token did not increase")
		}
	})
}

// The lock of a crashed client is granted again when its TTL has expired.
func ExampleCluster_AddClient() {
	synctest.Test(t, func(t *testing.T) {
		cluster := locktest.New(t, 1)
		worker, standby := cluster.AddClient(), cluster.AddClient()
		if _, err := worker.Coordinator().Acquire(t.Context(), "export"); err != nil {
			t.Fatal(err)
		}
		worker.Kill()
		crashed := time.Now()
		if _, err := standby.Coordinator().Acquire(t.Context(), "export"); err != nil {
			t.Fatal(err)
		}
		if waited := time.Since(crashed); waited < coordinator.DefaultTTL || waited > 2*coordinator.DefaultTTL {
			t.Errorf("the standby waited %v, want one to two TTLs", waited)
		}
	})
}

// Held reads the clock, so a lease detects a suspension immediately.
func ExampleClock_Advance() {
	synctest.Test(t, func(t *testing.T) {
		node := locktest.New(t, 1).Node(1)
		lease, err := node.Coordinator().Acquire(t.Context(), "export")
		if err != nil {
			t.Fatal(err)
		}
		node.Clock().Advance(coordinator.DefaultTTL)
		if lease.Held() {
			t.Error("the lease survived the suspension")
		}
	})
}

// A paused holder still considers its lease valid after the key was granted
// again. Only the fencing check at the resource stops its write.
func ExampleClock_Freeze() {
	synctest.Test(t, func(t *testing.T) {
		cluster := locktest.New(t, 3)
		paused, err := cluster.Node(1).Coordinator().Acquire(t.Context(), "export")
		if err != nil {
			t.Fatal(err)
		}
		cluster.Node(1).Clock().Freeze()
		cluster.Isolate(1)
		next, err := cluster.Node(2).Coordinator().Acquire(t.Context(), "export")
		if err != nil {
			t.Fatal(err)
		}
		if !paused.Held() {
			t.Error("the paused holder noticed its loss")
		}

		var guard token.Guard
		if err := guard.Accept(next); err != nil {
			t.Errorf("the new holder's write: %v", err)
		}
		if err := guard.Accept(paused); !errors.Is(err, token.ErrStale) {
			t.Errorf("the paused holder's write returned %v, want ErrStale", err)
		}
	})
}

// A lease survives a leader change.
func ExampleCluster_MoveLeader() {
	synctest.Test(t, func(t *testing.T) {
		cluster := locktest.New(t, 3)
		lease, err := cluster.Node(1).Coordinator().Acquire(t.Context(), "export")
		if err != nil {
			t.Fatal(err)
		}
		for _, leader := range []int{2, 3} {
			if err := cluster.MoveLeader(t.Context(), "export", leader); err != nil {
				t.Fatal(err)
			}
			time.Sleep(coordinator.DefaultTTL)
		}
		if err := lease.Err(); err != nil {
			t.Error(err)
		}
	})
}

// A cluster that loses all its data forgets its leases, so a key can have two holders. The new
// token is still the higher one, and the fencing check at the resource stops the old holder.
func ExampleNode_Wipe() {
	synctest.Test(t, func(t *testing.T) {
		cluster := locktest.New(t, 3)
		old, err := cluster.AddClient().Coordinator().Acquire(t.Context(), "export")
		if err != nil {
			t.Fatal(err)
		}
		for _, node := range cluster.Nodes() {
			node.Wipe()
		}
		time.Sleep(time.Second) // the clock must pass the lost tokens, and a restart takes no virtual time
		for _, node := range cluster.Nodes() {
			node.Restart()
		}
		next, err := cluster.Node(1).Coordinator().Acquire(t.Context(), "export")
		if err != nil {
			t.Fatal(err)
		}

		var guard token.Guard
		if err := guard.Accept(next); err != nil {
			t.Errorf("the new holder's write: %v", err)
		}
		if err := guard.Accept(old); !errors.Is(err, token.ErrStale) {
			t.Errorf("the old holder's write returned %v, want ErrStale", err)
		}
	})
}

// A Locker calls fn while it holds key.
type Locker func(ctx context.Context, key string, fn func(context.Context, token.Token) error) error

func NewLocker(c *coordinator.Coordinator) Locker {
	return func(ctx context.Context, key string, fn func(context.Context, token.Token) error) error {
		return c.Do(ctx, key, func(ctx context.Context, lease *coordinator.Lease) error {
			return fn(ctx, lease.Token())
		})
	}
}

// Code that takes a function such as Locker can be tested with a fake, or with a single node.
func ExampleNew() {
	synctest.Test(t, func(t *testing.T) {
		fake := func(ctx context.Context, _ string, fn func(context.Context, token.Token) error) error {
			return fn(ctx, 1)
		}
		single := NewLocker(locktest.New(t, 1).Node(1).Coordinator())
		for _, lock := range []Locker{fake, single} {
			var got token.Token
			err := lock(t.Context(), "export", func(_ context.Context, tok token.Token) error {
				got = tok
				return nil
			})
			if err != nil || got.IsZero() {
				t.Errorf("got token %v and error %v, want a token", got, err)
			}
		}
	})
}
