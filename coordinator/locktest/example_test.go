package locktest_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/token"
)

// exampleT replaces *testing.T in the examples. It implements only the methods
// that a cluster calls when nothing fails.
type exampleT struct {
	testing.TB
	cleanups []func()
}

func (t *exampleT) Helper()             {}
func (t *exampleT) Failed() bool        { return false }
func (t *exampleT) Cleanup(done func()) { t.cleanups = append(t.cleanups, done) }

func (t *exampleT) TempDir() string {
	dir, err := os.MkdirTemp("", "locktest")
	if err != nil {
		panic(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func (t *exampleT) end() {
	for i := len(t.cleanups) - 1; i >= 0; i-- {
		t.cleanups[i]()
	}
}

// An isolated holder loses its lease before the key is granted again with a
// higher token.
func ExampleCluster_Isolate() {
	t := &exampleT{} // in a test, use the *testing.T
	defer t.end()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	cluster := locktest.New(t, 3)
	first, err := cluster.Node(1).Coordinator().Acquire(ctx, "export", coordinator.WithTTL(locktest.MinTTL))
	if err != nil {
		fmt.Println(err)
		return
	}
	cluster.Isolate(1)
	second, err := cluster.Node(2).Coordinator().Acquire(ctx, "export")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("first lease held:", first.Held())
	fmt.Println("token increased:", second.Token() > first.Token())
	// Output:
	// first lease held: false
	// token increased: true
}

// The lock of a crashed client is granted again when its TTL has expired.
func ExampleCluster_AddClient() {
	t := &exampleT{} // in a test, use the *testing.T
	defer t.end()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	cluster := locktest.New(t, 1)
	worker, standby := cluster.AddClient(), cluster.AddClient()
	first, err := worker.Coordinator().Acquire(ctx, "export", coordinator.WithTTL(time.Hour))
	if err != nil {
		fmt.Println(err)
		return
	}
	worker.Kill()
	cluster.Node(1).Clock().Advance(2 * time.Hour)
	second, err := standby.Coordinator().Acquire(ctx, "export")
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("token increased:", second.Token() > first.Token())
	// Output:
	// token increased: true
}

// Held reads the clock, so a lease detects a suspension immediately.
func ExampleClock_Advance() {
	t := &exampleT{} // in a test, use the *testing.T
	defer t.end()

	cluster := locktest.New(t, 1)
	node := cluster.Node(1)
	lease, err := node.Coordinator().Acquire(context.Background(), "export", coordinator.WithTTL(time.Hour))
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("held:", lease.Held())
	node.Clock().Advance(time.Hour)
	fmt.Println("held:", lease.Held())
	// Output:
	// held: true
	// held: false
}

// A paused holder still considers its lease valid after the key was granted
// again. Only the fencing check at the resource stops its write.
func ExampleClock_Freeze() {
	t := &exampleT{} // in a test, use the *testing.T
	defer t.end()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	cluster := locktest.New(t, 3)
	paused, err := cluster.Node(1).Coordinator().Acquire(ctx, "export", coordinator.WithTTL(locktest.MinTTL))
	if err != nil {
		fmt.Println(err)
		return
	}
	cluster.Node(1).Clock().Freeze()
	cluster.Isolate(1)
	next, err := cluster.Node(2).Coordinator().Acquire(ctx, "export", coordinator.WithTTL(time.Hour))
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("both leases held:", paused.Held() && next.Held())
	var guard token.Guard
	fmt.Println("new holder's write:", guard.Accept("export", next.Token()))
	fmt.Println("paused holder rejected:", errors.Is(guard.Accept("export", paused.Token()), token.ErrStale))
	// Output:
	// both leases held: true
	// new holder's write: <nil>
	// paused holder rejected: true
}

// A lease keeps its token across a leader change.
func ExampleCluster_MoveLeader() {
	t := &exampleT{} // in a test, use the *testing.T
	defer t.end()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	cluster := locktest.New(t, 3)
	lease, err := cluster.Node(1).Coordinator().Acquire(ctx, "export", coordinator.WithTTL(time.Minute))
	if err != nil {
		fmt.Println(err)
		return
	}
	before := lease.Token()
	leader, err := cluster.WaitLeader(ctx, lease.Key())
	if err != nil {
		fmt.Println(err)
		return
	}
	next := leader%3 + 1
	if err := cluster.MoveLeader(ctx, lease.Key(), next); err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println("held:", lease.Held(), "with the same token:", lease.Token() == before)
	// Output:
	// held: true with the same token: true
}
