package gocronlock_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/contrib/gocronlock"
	"github.com/palisade-go/palisade/coordinator/member"
)

// open starts a cluster of one member in a temporary directory.
func open() (c *coordinator.Coordinator, cleanup func()) {
	dir, err := os.MkdirTemp("", "palisade")
	check(err)
	c, err = member.Open(context.Background(), member.Config{Dir: dir, Size: 1, TTL: time.Minute})
	check(err)
	return c, func() {
		c.Close()
		os.RemoveAll(dir)
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Every replica of a service runs this scheduler, and one of them runs each tick.
func ExampleLocker() {
	c, cleanup := open()
	defer cleanup()

	locker, err := gocronlock.NewLocker(c, "ledger/cron/", time.Hour)
	check(err)
	s, err := gocron.NewScheduler(gocron.WithDistributedLocker(locker), gocron.WithLocation(time.UTC))
	check(err)
	defer func() { check(s.Shutdown()) }()

	done := make(chan struct{}, 1)
	report := func(ctx context.Context) error {
		lease := locker.Lease("report")
		ctx, cancel := lease.Bind(ctx)
		defer cancel()

		// Work until ctx is done, and fence every write with the lease.
		fmt.Println("running with a token:", lease.Token().Valid())
		done <- struct{}{}
		return ctx.Err()
	}
	logLockError := gocron.AfterLockError(func(_ uuid.UUID, name string, err error) {
		if !errors.Is(err, coordinator.ErrLocked) {
			log.Printf("skipped job %s: %v", name, err)
		}
	})
	job, err := s.NewJob(gocron.CronJob("0 * * * *", false), gocron.NewTask(report),
		gocron.WithName("report"), gocron.WithEventListeners(logLockError))
	check(err)

	s.Start()
	check(job.RunNow()) // instead of waiting for the full hour
	<-done
	// Output: running with a token: true
}

// Every replica of a service runs this scheduler, and the leader runs all jobs.
func ExampleElector() {
	c, cleanup := open()
	defer cleanup()
	ctx := context.Background()

	elector, err := gocronlock.NewElector(ctx, c, "ledger/scheduler")
	check(err)
	s, err := gocron.NewScheduler(gocron.WithDistributedElector(elector), gocron.WithLocation(time.UTC))
	check(err)

	done := make(chan struct{}, 1)
	task := elector.Task(func(ctx context.Context, lease *coordinator.Lease) error {
		// Work until ctx is done, and fence every write with the lease.
		fmt.Println("running with a token:", lease.Token().Valid())
		done <- struct{}{}
		return ctx.Err()
	})
	_, err = s.NewJob(gocron.DurationJob(time.Hour), task, gocron.WithStartAt(gocron.WithStartImmediately()))
	check(err)

	s.Start()
	<-done
	check(errors.Join(s.Shutdown(), elector.Shutdown(ctx), c.Shutdown(ctx)))
	// Output: running with a token: true
}
