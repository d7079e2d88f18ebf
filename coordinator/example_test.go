package coordinator_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"log/slog"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/objectfence"
	"github.com/palisade-go/palisade/token/sqlfence"
	"github.com/palisade-go/palisade/transport"
)

var db *sql.DB

// This example updates a row under a lock. Fence rejects the write if a later
// holder has already written. Its tables come from sqlfence.Migrate.
func Example() {
	ctx := context.Background()
	c, err := member.Open(ctx, member.Config{Dir: "locks", Size: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	err = c.Do(ctx, "report/42", func(ctx context.Context, lease *coordinator.Lease) error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := sqlfence.Fence(ctx, tx, sqlfence.PostgreSQL, lease); err != nil {
			return err
		}
		if _, err := tx.ExecContext(ctx, `UPDATE reports SET body = 'done' WHERE id = 42`); err != nil {
			return err
		}
		return tx.Commit()
	}, coordinator.WithWaitTimeout(time.Minute))
	if err != nil {
		log.Print(err)
	}
}

// A client needs only the address of a member and a certificate.
func ExampleConnect() {
	ctx := context.Background()
	c, err := coordinator.Connect(ctx, coordinator.ClientConfig{
		Cluster: "ledger",
		Seeds:   []string{"ledger-members.internal:7400"},
		TLS:     transport.TLS{CAFile: "ca.pem", CertFile: "client-worker.pem", KeyFile: "client-worker.key"},
		Logger:  slog.Default(),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	report := func(ctx context.Context, lease *coordinator.Lease) error {
		slog.InfoContext(ctx, "writing the report", "token", lease.Token())
		return nil
	}
	// A cron job skips its run while another one is in progress.
	job := func() error {
		lease, err := c.TryAcquire(ctx, "nightly-report")
		if errors.Is(err, coordinator.ErrLocked) {
			return nil
		}
		if err != nil {
			return err
		}
		defer lease.Release(ctx)
		return report(lease.Context(), lease)
	}
	if err := job(); err != nil {
		log.Print(err)
	}
}

// The context passed to Acquire bounds only the wait. The lease is renewed in the
// background until it is released or lost.
func ExampleCoordinator_Acquire() {
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	c, err := member.Open(context.Background(), member.Config{Dir: dir, Size: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	lease, err := c.Acquire(ctx, "invoice-export", coordinator.WithTTL(time.Minute))
	if err != nil {
		log.Fatal(err)
	}
	cancel() // does not affect the lease
	fmt.Println("held:", lease.Held())

	// Locks are not reentrant: a second Acquire waits like any other.
	_, err = c.Acquire(context.Background(), "invoice-export", coordinator.WithWaitTimeout(50*time.Millisecond))
	fmt.Println("timed out:", errors.Is(err, context.DeadlineExceeded))

	if err := lease.Release(context.Background()); err != nil {
		log.Fatal(err)
	}
	<-lease.Done()
	fmt.Println("held:", lease.Held())
	fmt.Println("cause:", context.Cause(lease.Context()))
	// Output:
	// held: true
	// timed out: true
	// held: false
	// cause: lease released
}

// TryAcquire fails instead of waiting for a held key. The error identifies the
// holder.
func ExampleCoordinator_TryAcquire() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	c, err := member.Open(ctx, member.Config{Dir: dir, Size: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	lease, err := c.TryAcquire(ctx, "nightly", coordinator.WithMetadata("May export"))
	if err != nil {
		log.Fatal(err)
	}
	defer lease.Release(ctx)

	_, err = c.TryAcquire(ctx, "nightly")
	fmt.Println("locked:", errors.Is(err, coordinator.ErrLocked))
	if locked, ok := errors.AsType[*coordinator.LockedError](err); ok {
		for _, holder := range locked.Holders {
			fmt.Printf("%s is held for: %s\n", holder.Key, holder.Metadata)
		}
	}
	// Output:
	// locked: true
	// nightly is held for: May export
}

// AcquireAll acquires all keys or none. The keys can be listed in any order
// without risk of deadlock.
func ExampleCoordinator_AcquireAll() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	c, err := member.Open(ctx, member.Config{Dir: dir, Size: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	set, err := c.AcquireAll(ctx, []string{"account/bob", "account/alice"})
	if err != nil {
		log.Fatal(err)
	}
	for _, key := range set.Keys() {
		fence, ok := set.Token(key)
		fmt.Println(key, ok, fence.Valid())
	}

	// Alice's account is locked, so this call acquires neither key.
	_, err = c.TryAcquireAll(ctx, []string{"account/carol", "account/alice"})
	fmt.Println("locked:", errors.Is(err, coordinator.ErrLocked))

	if err := set.Release(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println("held:", set.Held())
	// Output:
	// account/alice true true
	// account/bob true true
	// locked: true
	// held: false
}

// Do holds a lock while a function runs, and releases it when the function
// returns or panics. The function's context is canceled if the lease is lost.
func ExampleCoordinator_Do() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	c, err := member.Open(ctx, member.Config{Dir: dir, Size: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	err = c.Do(ctx, "compaction", func(ctx context.Context, lease *coordinator.Lease) error {
		fmt.Println("inside:", lease.Held(), ctx.Err())
		// The context records the held key, so a nested Acquire fails instead of blocking
		// forever.
		_, err := c.Acquire(ctx, "compaction")
		fmt.Println("would deadlock:", errors.Is(err, coordinator.ErrWouldDeadlock))
		return errors.New("nothing to compact")
	})
	fmt.Println("Do returns:", err)

	info, err := c.Inspect(ctx, "compaction")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("free:", info.Holder == nil)
	// Output:
	// inside: true <nil>
	// would deadlock: true
	// Do returns: nothing to compact
	// free: true
}

// A paused process can write after its lease has ended. A guard at the resource
// rejects that write, because it has already seen a greater fencing token.
func ExampleLease_Token() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	c, err := member.Open(ctx, member.Config{Dir: dir, Size: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	var guard token.Guard // runs next to the protected resource
	document := ""
	write := func(text string, lease *coordinator.Lease) error {
		return guard.Do(lease, func() error {
			document = text
			return nil
		})
	}
	paused, err := c.Acquire(ctx, "document")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("first holder:", write("draft", paused))
	if err := paused.Release(ctx); err != nil { // an expiry has the same effect
		log.Fatal(err)
	}
	next, err := c.Acquire(ctx, "document")
	if err != nil {
		log.Fatal(err)
	}
	defer next.Release(ctx)
	fmt.Println("next holder:", write("final", next))

	err = write("draft, continued", paused)
	fmt.Println("late write is stale:", errors.Is(err, token.ErrStale))
	fmt.Println("document:", document)
	// Output:
	// first holder: <nil>
	// next holder: <nil>
	// late write is stale: true
	// document: final
}

// Calls on one node that use the same request ID share a lease. LookupRequest
// reports the state of such a request, for example after a timeout.
func ExampleCoordinator_LookupRequest() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	c, err := member.Open(ctx, member.Config{Dir: dir, Size: 1})
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()

	const key, id = "order/4711", "payment-of-order-4711"
	first, err := c.Acquire(ctx, key, coordinator.WithRequestID(id))
	if err != nil {
		log.Fatal(err)
	}
	second, err := c.Acquire(ctx, key, coordinator.WithRequestID(id))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("same lease:", first.Token() == second.Token())

	info, err := c.LookupRequest(ctx, key, id)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(info.State, info.Token == first.Token())

	// An absent request cannot be granted later by a delayed message.
	info, err = c.LookupRequest(ctx, key, "refund-of-order-4711")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(info.State)

	// Release ends the lease for both callers.
	if err := first.Release(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println(second.Held())
	// Output:
	// same lease: true
	// held true
	// absent
	// false
}

// This example stops gracefully on SIGTERM. The signal starts the handover to a spare, and the job
// in progress finishes with its lease.
func ExampleCoordinator_Run() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM, os.Interrupt)
	defer stop()
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	// member.Run calls member.Open and then Coordinator.Run.
	err = member.Run(ctx, member.Config{Dir: dir, Size: 1}, func(ctx context.Context, c *coordinator.Coordinator) error {
		return c.Do(context.WithoutCancel(ctx), "invoice-export", func(job context.Context, lease *coordinator.Lease) error {
			terminate() // simulates Kubernetes
			for ctx.Err() == nil && lease.Held() {
				exportOne(job) // the signal does not interrupt a step
			}
			fmt.Println("held:", lease.Held())
			return nil
		})
	})
	fmt.Println("stopped:", err)
	// Output:
	// held: true
	// stopped: <nil>
}

// exportOne simulates one step of the work.
func exportOne(ctx context.Context) {
	timer := time.NewTimer(10 * time.Millisecond)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done(): // lease lost
	}
}

func terminate() {
	self, err := os.FindProcess(os.Getpid())
	if err == nil {
		err = self.Signal(syscall.SIGTERM)
	}
	if err != nil {
		log.Fatal(err)
	}
}

// This example runs one member of a three-node cluster. Every machine runs the
// same program with the same configuration.
func Example_cluster() {
	ctx, cancel := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer cancel()
	c, err := member.Open(ctx, member.Config{
		Dir: "/var/lib/ledger/locks", Cluster: "ledger",
		Storage: member.Persistent,
		Seeds:   []string{"app-1.internal:7400", "app-2.internal:7400", "app-3.internal:7400"},
		TLS:     transport.TLS{CAFile: "ca.pem", CertFile: "member.pem", KeyFile: "member.key"},
		Logger:  slog.Default(),
	})
	if err != nil {
		log.Fatal(err)
	}
	if err := c.WaitAvailable(ctx); err != nil {
		log.Print(err) // not fatal: Acquire also waits for a quorum
	}
	if err := exportEveryMinute(ctx, c); err != nil {
		log.Print(err)
	}
	// ctx may already be canceled, so Shutdown needs a new context.
	shutdownCtx, cancelShutdown := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancelShutdown()
	if err := c.Shutdown(shutdownCtx); err != nil {
		log.Print(err)
	}
}

// exportEveryMinute runs export under a lock until ctx is canceled or a permanent
// error occurs.
func exportEveryMinute(ctx context.Context, c *coordinator.Coordinator) error {
	ticker := time.NewTicker(time.Minute)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return nil
		}
		err := c.Do(ctx, "invoice-export", export, coordinator.WithMaxHold(10*time.Minute))
		switch {
		case err == nil || ctx.Err() != nil:
		case errors.Is(err, coordinator.ErrClosed), errors.Is(err, coordinator.ErrInvalid):
			return err
		default:
			log.Print(err) // retry on the next tick
		}
	}
}

// export represents the application's job. A lock serializes jobs but does not
// deduplicate them, so a real job first checks whether there is work left. It
// passes the lease's token with every write.
func export(context.Context, *coordinator.Lease) error { return nil }

// This example chooses the observers one by one. Package observe installs them in one call. The
// module coordinator/tracing has one more.
func ExampleObserver() {
	ctx, mux := context.Background(), http.NewServeMux()
	cfg := member.Config{Dir: "locks", Size: 1}

	m := metrics.New()
	d := dashboard.New(dashboard.Options{Authorize: dashboard.LocalOnly}) // only if no proxy runs on this machine
	cfg.Logger = slog.Default()
	cfg.Observers = []coordinator.Observer{
		m,
		d,
		logs.New(slog.Default(), logs.Options{}),
	}
	prometheus.MustRegister(m)
	mux.Handle("/metrics", promhttp.Handler())
	mux.Handle("/palisade/", http.StripPrefix("/palisade", d))

	c, err := member.Open(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer c.Close()
	log.Print(http.ListenAndServe("localhost:8080", mux))
}

// openTemp starts a single member in a temporary directory.
func openTemp(ctx context.Context) (c *coordinator.Coordinator, cleanup func()) {
	dir, err := os.MkdirTemp("", "palisade")
	if err != nil {
		log.Fatal(err)
	}
	c, err = member.Open(ctx, member.Config{Dir: dir, Size: 1})
	if err != nil {
		log.Fatal(err)
	}
	return c, func() {
		if err := errors.Join(c.Close(), os.RemoveAll(dir)); err != nil {
			log.Fatal(err)
		}
	}
}

// Readers share a key and exclude writers.
func ExampleWithShared() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	first, err := c.Acquire(ctx, "catalog", coordinator.WithShared())
	if err != nil {
		log.Fatal(err)
	}
	defer first.Release(ctx)
	second, err := c.Acquire(ctx, "catalog", coordinator.WithShared())
	if err != nil {
		log.Fatal(err)
	}
	defer second.Release(ctx)
	fmt.Println("both readers hold the key:", first.Held() && second.Held())

	_, err = c.TryAcquire(ctx, "catalog")
	fmt.Println("writer must wait:", errors.Is(err, coordinator.ErrLocked))
	// Output:
	// both readers hold the key: true
	// writer must wait: true
}

// A copy needs a read lock on its source and a write lock on its target. Guards refuse to write
// under a set with a shared key. This copy is allowed to be outdated, and does not read its target,
// so it may use IgnoreSharedKeys. See that method for other writes.
func ExampleWithSharedKeys() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	set, err := c.AcquireAll(ctx, []string{"source", "target"}, coordinator.WithSharedKeys("source"))
	if err != nil {
		log.Fatal(err)
	}
	defer set.Release(ctx)

	for _, key := range set.Keys() {
		info, err := c.Inspect(ctx, key)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(key, info.Holder.Access)
	}

	var guard token.Guard
	source := "text"
	var seen, target string
	err = guard.Read(set, func() error {
		seen = source
		return nil
	})
	if err != nil {
		log.Fatal(err)
	}
	store := func() error {
		target = seen
		return nil
	}
	fmt.Println("the set is refused:", errors.Is(guard.Do(set, store), token.ErrInvalid))
	if err := guard.Do(set.IgnoreSharedKeys(), store); err != nil {
		log.Fatal(err)
	}
	fmt.Println("copied:", target)
	// Output:
	// source shared
	// target exclusive
	// the set is refused: true
	// copied: text
}

// Jobs share a pool of 8 GPUs.
func ExampleWithPermits() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	training, err := c.Acquire(ctx, "gpus", coordinator.WithPermits(6, 8))
	if err != nil {
		log.Fatal(err)
	}
	defer training.Release(ctx)

	_, err = c.TryAcquire(ctx, "gpus", coordinator.WithPermits(3, 8))
	fmt.Println("3 more must wait:", errors.Is(err, coordinator.ErrLocked))

	inference, err := c.Acquire(ctx, "gpus", coordinator.WithPermits(2, 8))
	if err != nil {
		log.Fatal(err)
	}
	defer inference.Release(ctx)
	fmt.Println("2 more are held:", inference.Held())
	// Output:
	// 3 more must wait: true
	// 2 more are held: true
}

// Each tenant runs at most two jobs, and all tenants together at most five.
func ExampleWithPermits_nested() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()
	tenant := "acme"
	runJob := func(context.Context, *coordinator.Lease) error { return nil }

	err := c.Do(ctx, "jobs/"+tenant, func(ctx context.Context, _ *coordinator.Lease) error {
		return c.Do(ctx, "all-jobs", runJob, coordinator.WithPermits(1, 5))
	}, coordinator.WithPermits(1, 2))
	fmt.Println(err)
	// Output: <nil>
}

// Every replica schedules the same hourly job. Choose a minimum hold that is longer than
// the window for a late tick plus the skew between the schedulers, and well below the interval.
func ExampleWithMinHold() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	due := time.Now() // the time of the schedule's tick
	for replica := 1; replica <= 3; replica++ {
		report := func(context.Context, *coordinator.Lease) error {
			fmt.Println("replica", replica, "runs the job")
			return nil
		}
		ran, err := c.TryDo(ctx, "hourly-report", func(ctx context.Context, lease *coordinator.Lease) error {
			if time.Since(due) > time.Minute {
				return nil // this process was paused, so another may have run the tick
			}
			return report(ctx, lease)
		}, coordinator.WithMinHold(5*time.Minute))
		if err != nil {
			log.Fatal(err)
		}
		if !ran {
			fmt.Println("replica", replica, "skips the job")
		}
	}
	// Output:
	// replica 1 runs the job
	// replica 2 skips the job
	// replica 3 skips the job
}

func ExampleLease_Detach() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	lease, err := c.TryAcquire(ctx, "deploy/prod")
	if err != nil {
		log.Fatal(err)
	}
	defer lease.Release(ctx) // has no effect once the lease is detached
	handle, err := lease.Detach(ctx, 10*time.Minute)
	if err != nil {
		log.Fatal(err)
	}

	// Later, in any process:
	err = c.ExtendDetached(ctx, handle, 10*time.Minute)
	fmt.Println("extend:", err)
	err = c.ReleaseDetached(ctx, handle)
	fmt.Println("release:", err)
	// Output:
	// extend: <nil>
	// release: <nil>
}

// A printer cannot check fencing tokens. After a failure, the lock-delay gives it time to
// finish the previous holder's job.
func ExampleWithLockDelay() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	func() {
		defer func() { fmt.Println("panic:", recover()) }()
		_ = c.Do(ctx, "printer", func(context.Context, *coordinator.Lease) error {
			panic("driver failed")
		}, coordinator.WithLockDelay(30*time.Second))
	}()

	info, err := c.Inspect(ctx, "printer")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("still locked by:", info.Delayed[0].Delay)
	// Output:
	// panic: driver failed
	// still locked by: lock-delay
}

// Watch yields the current holders, and then their changes.
func ExampleCoordinator_Watch() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	lease, err := c.Acquire(ctx, "primary", coordinator.WithMetadata("10.0.0.7:5432"))
	if err != nil {
		log.Fatal(err)
	}
	for state, err := range c.Watch(ctx, "primary") {
		if err != nil {
			log.Fatal(err)
		}
		if state.Holder == nil {
			fmt.Println("no primary")
			break
		}
		fmt.Println("primary:", state.Holder.Metadata)
		if err := lease.Release(ctx); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// primary: 10.0.0.7:5432
	// no primary
}

// List returns the keys in use that have a prefix, in order.
func ExampleCoordinator_List() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	set, err := c.AcquireAll(ctx, []string{"jobs/c", "jobs/a", "users/7", "jobs/b"})
	if err != nil {
		log.Fatal(err)
	}
	defer set.Release(ctx)

	for info, err := range c.List(ctx, "jobs/") {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(info.Key)
	}
	// Output:
	// jobs/a
	// jobs/b
	// jobs/c
}

// An operator revokes the lease of a stuck job. The holder learns the reason.
func ExampleCoordinator_Revoke() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	lease, err := c.Acquire(ctx, "export")
	if err != nil {
		log.Fatal(err)
	}
	defer lease.Release(ctx)

	info, err := c.Inspect(ctx, "export")
	if err != nil {
		log.Fatal(err)
	}
	if err := c.Revoke(ctx, "export", info.Holder.Token, "no progress for an hour"); err != nil {
		log.Fatal(err)
	}

	<-lease.Done()
	if revoked, ok := errors.AsType[*coordinator.RevokedError](lease.Err()); ok {
		fmt.Println("revoked:", revoked.Reason)
	}
	// Output:
	// revoked: no progress for an hour
}

// A background task keeps a key until another request needs it.
func ExampleLease_Contended() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	background, err := c.Acquire(ctx, "index")
	if err != nil {
		log.Fatal(err)
	}
	go func() {
		defer background.Release(ctx)
		select {
		case <-background.Contended():
			fmt.Println("background task yields")
		case <-background.Done():
		}
	}()

	urgent, err := c.Acquire(ctx, "index")
	if err != nil {
		log.Fatal(err)
	}
	defer urgent.Release(ctx)
	fmt.Println("urgent task runs")
	// Output:
	// background task yields
	// urgent task runs
}

// Two callers lock the same keys in opposite orders. One fails, and the other completes.
func ExampleDeadlockError() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()

	var holding, done sync.WaitGroup
	holding.Add(2)
	transfer := func(from, to string) {
		err := c.Do(ctx, from, func(ctx context.Context, _ *coordinator.Lease) error {
			holding.Done()
			holding.Wait() // forces the deadlock
			// Detection requires the context that Do provides.
			return c.Do(ctx, to, func(context.Context, *coordinator.Lease) error { return nil })
		})
		var deadlock *coordinator.DeadlockError
		switch {
		case errors.As(err, &deadlock):
			fmt.Println("deadlock between", len(deadlock.Cycle), "callers")
		case err != nil:
			log.Fatal(err)
		default:
			fmt.Println("transferred")
		}
	}
	done.Go(func() { transfer("alice", "bob") })
	done.Go(func() { transfer("bob", "alice") })
	done.Wait()
	// Unordered output:
	// deadlock between 2 callers
	// transferred
}

// A member can use certificates that have only DNS names.
func ExampleConfig_dnsCertificates() {
	var cfg member.Config
	cfg.TLS = transport.TLS{
		CAFile: "ca.crt", CertFile: "tls.crt", KeyFile: "tls.key", // tls.crt includes any intermediates
		Mapper: transport.DNSMapper(transport.NameRules{
			Members: []string{"ledger-{name}.ledger.prod.svc"},
			Clients: []string{"{name}.apps.example.com"},
			Admins:  []string{"alice=laptop-12.example.com"},
		}),
	}
	fmt.Println(cfg.TLS.Validate())
	// Output: <nil>
}

// A callback can supply SPIFFE certificates and rotate them.
func ExampleConfig_spiffe() {
	var cfg member.Config
	var fetchPEM func(context.Context) (ca, cert, key []byte, err error) // for example, from the Workload API
	cfg.TLS = transport.TLS{
		Mapper: transport.SPIFFEMapper(transport.NameRules{
			Members: []string{"spiffe://example.org/ledger/node/{name}"},
			Clients: []string{"spiffe://example.org/ns/prod/sa/{name}"},
		}),
		Source: transport.SourceFunc(func(ctx context.Context) (transport.Credentials, error) {
			ca, cert, key, err := fetchPEM(ctx)
			if err != nil {
				return transport.Credentials{}, err
			}
			return transport.ParseCredentials(ca, cert, key)
		}),
	}
	fmt.Println(cfg.TLS.Validate())
	// Output: <nil>
}

func ExampleWithEndDelay() {
	var c *coordinator.Coordinator // a member, or a client with an admin certificate
	ctx := context.Background()

	info, err := c.Inspect(ctx, "report")
	if err != nil {
		log.Fatal(err)
	}
	if len(info.Delayed) > 0 {
		err := c.Revoke(ctx, "report", info.Delayed[0].Token, "wrong minimum hold", coordinator.WithEndDelay())
		if err != nil {
			log.Fatal(err)
		}
	}
}

// An HTTP guard can ask the cluster whether a token is real, before it lets the token raise a
// fence. That does not replace authentication, because a real token passes whoever sends it.
func ExampleCoordinator_Inspect_verifyToken() {
	var locks *coordinator.Coordinator // from member.Open or Connect

	var cfg httpfence.Config
	cfg.Verify = func(ctx context.Context, w token.Write) error {
		key := w.Resource // the lock key is the resource's name, such as "/documents/7"
		info, err := locks.Inspect(ctx, key)
		if err != nil {
			return err
		}
		// A waiter can receive the key from its own process before the cluster knows of that.
		requests := info.Waiters
		for _, holder := range info.Holders {
			requests = append(requests, holder.Request)
		}
		for _, holder := range info.Delayed {
			if holder.Delay == coordinator.DelayDetached {
				requests = append(requests, holder.Request)
			}
		}
		if !slices.ContainsFunc(requests, func(r coordinator.Request) bool { return r.Token == w.Token }) {
			return fmt.Errorf("%w: no lease on %q has token %s", token.ErrInvalid, key, w.Token)
		}
		return nil
	}
}

var objectGuard *objectfence.Guard

// This example writes a file to an object store exactly once, however often it is repeated.
func ExampleCoordinator_Do_objectStore() {
	ctx := context.Background()
	c, cleanup := openTemp(ctx)
	defer cleanup()
	if err := publish(ctx, c, objectGuard, "2027-01-09", "export.csv"); err != nil {
		log.Print(err)
	}
}

func publish(ctx context.Context, c *coordinator.Coordinator, guard *objectfence.Guard, day, path string) error {
	return c.Do(ctx, "export/"+day, func(ctx context.Context, lease *coordinator.Lease) error {
		ctx, cancel := context.WithTimeout(ctx, 10*time.Minute) // longer than an upload
		defer cancel()
		file, err := os.Open(path)
		if err != nil {
			return err
		}
		defer file.Close()
		_, err = guard.Put(ctx, token.WithIdempotencyKey(lease, token.IdempotencyKey(day)), file)
		return err
	})
}
