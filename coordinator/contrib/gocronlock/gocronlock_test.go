package gocronlock_test

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/contrib/gocronlock"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/logs"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

var longTTL = coordinator.WithTTL(time.Minute)

func newLocker(t *testing.T, c *coordinator.Coordinator, interval time.Duration) *gocronlock.Locker {
	l, err := gocronlock.NewLocker(c, "cron/", interval, longTTL)
	require.NoError(t, err)
	return l
}

func TestNew_RejectsInvalidArguments(t *testing.T) {
	c := locktest.New(t, 1).Node(1).Coordinator()
	_, err := gocronlock.NewLocker(c, "", time.Minute)
	require.ErrorIs(t, err, coordinator.ErrInvalid)
	_, err = gocronlock.NewLocker(c, "cron/", 60)
	require.ErrorIs(t, err, coordinator.ErrInvalid)
	_, err = gocronlock.NewLocker(c, "cron/", time.Hour, coordinator.WithTTL(5*time.Minute))
	require.ErrorIs(t, err, coordinator.ErrInvalid)
	_, err = gocronlock.NewElector(t.Context(), c, "leader", coordinator.WithShared())
	require.ErrorIs(t, err, coordinator.ErrInvalid)
}

func TestFormat_PrintsNoSharedState(t *testing.T) {
	require.Equal(t, `gocronlock.Locker for ""`, fmt.Sprintf("%#v", new(gocronlock.Locker)))
	require.Equal(t, "gocronlock.Elector", fmt.Sprintf("%#v", new(gocronlock.Elector)))
}

func TestLocker_HoldsKeyForPartOfInterval(t *testing.T) {
	for interval, hold := range map[time.Duration]time.Duration{4 * time.Minute: 2 * time.Minute, 100 * time.Hour: 5 * time.Minute} {
		ctx, node := t.Context(), locktest.New(t, 1).Node(1)
		early, late := newLocker(t, node.Coordinator(), interval), newLocker(t, node.Coordinator(), interval)
		lock, err := early.Lock(ctx, "job")
		require.NoError(t, err)
		require.Equal(t, "cron/job", early.Lease("job").Key())
		require.NoError(t, lock.Unlock(ctx))
		require.Nil(t, early.Lease("job"))

		node.Clock().Advance(hold * 3 / 4)
		_, err = late.Lock(ctx, "job")
		require.ErrorIs(t, err, coordinator.ErrLocked)
		_, err = late.Lock(ctx, "other job")
		require.NoError(t, err)

		node.Clock().Advance(hold / 2)
		testutil.Poll(t, "next tick", func() bool { _, err := late.Lock(ctx, "job"); return err == nil })
	}
}

func TestLocker_LostRunNeverSeesNewerLease(t *testing.T) {
	ctx, node := t.Context(), locktest.New(t, 1).Node(1)
	c := node.Coordinator()
	l := newLocker(t, c, time.Minute)
	lock, err := l.Lock(ctx, "job")
	require.NoError(t, err)
	node.Clock().Advance(time.Hour)
	free, err := c.Acquire(ctx, "cron/job", longTTL)
	require.NoError(t, err)
	require.NoError(t, free.Release(ctx))

	_, err = l.Lock(ctx, "job")
	require.ErrorIs(t, err, coordinator.ErrLocked)
	require.ErrorIs(t, l.Lease("job").Err(), coordinator.ErrLeaseLost)
	require.ErrorIs(t, lock.Unlock(ctx), coordinator.ErrLeaseLost)

	_, err = l.Lock(ctx, "job")
	require.NoError(t, err)
	require.ErrorIs(t, lock.Unlock(ctx), coordinator.ErrLeaseLost)
	require.True(t, l.Lease("job").Held())
}

func TestLocker_RetriesOnlyWithinTick(t *testing.T) {
	ctx, cluster := t.Context(), locktest.New(t, 3)
	c := cluster.Node(1).Coordinator()
	cluster.Isolate(1)
	hourly, result := newLocker(t, c, time.Hour), make(chan error, 1)
	go func() {
		_, err := hourly.Lock(ctx, "hourly")
		result <- err
	}()

	// This call gives up after 1.5 s, which is longer than one TryAcquire.
	_, err := newLocker(t, c, 4*time.Second).Lock(ctx, "frequent")
	require.ErrorIs(t, err, coordinator.ErrUnavailable)
	cluster.Heal()
	require.NoError(t, <-result)
}

func TestLocker_ReportsSkippedTicks(t *testing.T) {
	const (
		everyMinute  = "0 * * * * *"
		tooClose     = `level=ERROR .* closely follows .*WithName`
		stillRunning = `level=WARN .* still running.*WithName`
	)
	for name, tc := range map[string]struct {
		schedules []string // of jobs that have no name
		duration  time.Duration
		hourly    bool   // the Locker's interval is an hour, and not a minute
		runAtOnce bool   // each job also runs when its scheduler starts
		report    string // a pattern for the log, or "" if the Locker must log nothing
	}{
		"one job":              {schedules: []string{everyMinute}},
		"one slow job":         {schedules: []string{everyMinute}, duration: 90 * time.Second, report: stillRunning},
		"two jobs at once":     {schedules: []string{everyMinute, everyMinute}, report: tooClose},
		"two jobs 10 s apart":  {schedules: []string{everyMinute, "10 * * * * *"}, report: tooClose},
		"job due too often":    {schedules: []string{"*/10 * * * * *"}, report: tooClose},
		"job due at each hold": {schedules: []string{"*/30 * * * * *"}, report: tooClose},

		"two jobs an interval apart": {
			schedules: []string{"0 1,3 * * * *", "0 2 * * * *"}, duration: 110 * time.Second, report: stillRunning,
		},
		"hourly job that also runs at the start": {
			schedules: []string{"0 10 * * * *"}, hourly: true, runAtOnce: true,
		},
		"two hourly jobs 10 min apart": {
			schedules: []string{"0 1 * * * *", "0 11 * * * *"}, duration: 15 * time.Minute, hourly: true, report: stillRunning,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var log testutil.Buffer
				logger := slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn}))
				c := locktest.New(t, 1, locktest.WithLogger(logger)).Node(1).Coordinator()
				var runs atomic.Int32
				task := gocron.NewTask(func(ctx context.Context) {
					runs.Add(1)
					select {
					case <-time.After(tc.duration):
					case <-ctx.Done():
					}
				})
				interval := time.Minute
				if tc.hourly {
					interval = time.Hour
				}
				var opts []gocron.JobOption
				if tc.runAtOnce {
					opts = append(opts, gocron.WithStartAt(gocron.WithStartImmediately()))
				}
				for range 2 {
					locker := newLocker(t, c, interval)
					s, err := gocron.NewScheduler(gocron.WithDistributedLocker(locker), gocron.WithLocation(time.UTC))
					require.NoError(t, err)
					defer func() { require.NoError(t, s.Shutdown()) }()
					for _, schedule := range tc.schedules {
						_, err := s.NewJob(gocron.CronJob(schedule, true), task, opts...)
						require.NoError(t, err)
					}
					s.Start()
				}
				time.Sleep(2*interval + time.Minute + 5*time.Second)

				require.GreaterOrEqual(t, runs.Load(), int32(2))
				if tc.report == "" {
					require.NotContains(t, log.String(), "gocronlock")
				} else {
					require.Regexp(t, tc.report, log.String())
				}
			})
		})
	}
}

func newElector(t *testing.T, c *coordinator.Coordinator) *gocronlock.Elector {
	e, err := gocronlock.NewElector(t.Context(), c, "leader", longTTL)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, e.Shutdown(context.Background())) })
	return e
}

// startTask runs a task on a real scheduler. The task ignores its context, and returns
// when finish is called. finish returns the error that gocron received.
func startTask(t *testing.T, e *gocronlock.Elector) (lease *coordinator.Lease, canceled <-chan struct{}, finish func() error) {
	s, err := gocron.NewScheduler(gocron.WithDistributedElector(e))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Shutdown()) })
	started, result := make(chan struct{}), make(chan error, 1)
	running, stop := context.WithCancel(t.Context())
	task := e.Task(func(ctx context.Context, l *coordinator.Lease) error {
		lease, canceled = l, ctx.Done()
		close(started)
		<-running.Done()
		return nil
	})
	_, err = s.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()), task, gocron.WithEventListeners(
		gocron.AfterJobRuns(func(uuid.UUID, string) { result <- nil }),
		gocron.AfterJobRunsWithError(func(_ uuid.UUID, _ string, err error) { result <- err })))
	require.NoError(t, err)
	s.Start()
	<-started
	return lease, canceled, func() error { stop(); return <-result }
}

func briefly(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	t.Cleanup(cancel)
	return ctx
}

func TestElector_ShutdownWaitsForTasks(t *testing.T) {
	ctx, c := t.Context(), locktest.New(t, 1).Node(1).Coordinator()
	leader, standby := newElector(t, c), newElector(t, c)
	lease, _, finish := startTask(t, leader)

	require.ErrorIs(t, leader.Shutdown(briefly(t)), context.DeadlineExceeded)
	require.ErrorIs(t, leader.IsLeader(ctx), gocronlock.ErrNotLeader)
	require.ErrorIs(t, standby.IsLeader(ctx), gocronlock.ErrNotLeader)
	require.True(t, lease.Held())

	require.NoError(t, finish())
	testutil.Poll(t, "standby leads", func() bool { return standby.IsLeader(ctx) == nil })
}

func TestElector_CampaignsAgainAfterRevokedTaskReturns(t *testing.T) {
	ctx, c := t.Context(), locktest.New(t, 1).Node(1).Coordinator()
	e := newElector(t, c)
	lease, canceled, finish := startTask(t, e)

	require.NoError(t, c.Revoke(ctx, "leader", lease.Token(), "test"))
	<-canceled
	require.ErrorIs(t, e.IsLeader(ctx), gocronlock.ErrNotLeader)
	_, err := c.Acquire(briefly(t), "leader")
	require.ErrorIs(t, err, context.DeadlineExceeded)

	require.ErrorIs(t, finish(), coordinator.ErrLeaseLost)
	testutil.Poll(t, "second term", func() bool { return e.IsLeader(ctx) == nil })
}

func TestElector_CampaignsAgainAfterStaleWrite(t *testing.T) {
	t.Run("running", func(t *testing.T) {
		requireNewTermAfterStaleWrite(t, newElector(t, locktest.New(t, 1).Node(1).Coordinator()))
	})
	t.Run("stopping", func(t *testing.T) {
		signaled, signal := context.WithCancel(t.Context())
		defer signal()
		err := locktest.New(t, 1).Node(1).Coordinator().Run(signaled, func(_ context.Context, c *coordinator.Coordinator) error {
			e := newElector(t, c)
			signal()
			requireNewTermAfterStaleWrite(t, e)
			return e.Shutdown(t.Context())
		})
		require.NoError(t, err)
	})
}

func requireNewTermAfterStaleWrite(t *testing.T, e *gocronlock.Elector) {
	first, canceled, finish := startTask(t, e)

	s, err := gocron.NewScheduler(gocron.WithDistributedElector(e))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Shutdown()) })
	rejected := e.Task(func(context.Context, *coordinator.Lease) error { return token.ErrStale })
	_, err = s.NewJob(gocron.OneTimeJob(gocron.OneTimeJobStartImmediately()), rejected)
	require.NoError(t, err)
	s.Start()

	testutil.Poll(t, "no jobs admitted", func() bool { return e.IsLeader(t.Context()) != nil })
	<-canceled
	require.True(t, first.Held(), "a task is still running")
	require.NoError(t, finish())
	testutil.Poll(t, "second term", func() bool { return e.IsLeader(t.Context()) == nil })
	second, _, finish := startTask(t, e)
	require.Greater(t, second.Token(), first.Token())
	require.NoError(t, finish())
}

func TestLogs_RespectNormalizeKey(t *testing.T) {
	var log testutil.Buffer
	testutil.SetDefaultLogger(t, slog.New(slog.NewTextHandler(&log, nil)))
	c := locktest.New(t, 1, locktest.WithConfig(func(_ int, cfg *member.Config) {
		cfg.Logger = slog.Default()
		cfg.Observers = append(cfg.Observers, logs.New(nil, logs.Options{NormalizeKey: func(string) string { return "hidden" }}))
	})).Node(1).Coordinator()
	_, err := newLocker(t, c, time.Hour).Lock(t.Context(), strings.Repeat("secret", 100))
	require.ErrorIs(t, err, coordinator.ErrInvalid)
	_, err = c.Acquire(t.Context(), "secret", longTTL)
	require.NoError(t, err)
	_, err = gocronlock.NewElector(t.Context(), c, "secret", coordinator.WithWaitTimeout(2*time.Second))
	require.NoError(t, err)

	testutil.Poll(t, "end of the campaign", func() bool { return strings.Contains(log.String(), "the campaign has ended") })
	require.Contains(t, log.String(), "skipping a tick")
	require.NotContains(t, log.String(), "secret")
}

func TestElector_KeepsLeaseWhileCoordinatorShutsDown(t *testing.T) {
	ctx, c := t.Context(), locktest.New(t, 1).Node(1).Coordinator()
	e := newElector(t, c)
	lease, _, finish := startTask(t, e)
	require.NoError(t, finish())

	result := make(chan error, 1)
	go func() { result <- c.Shutdown(ctx) }()
	testutil.Poll(t, "no jobs admitted", func() bool { return e.IsLeader(ctx) != nil })
	<-briefly(t).Done()
	require.True(t, lease.Held())

	require.NoError(t, e.Shutdown(ctx))
	require.NoError(t, <-result)
}

// A label tells the Locker's goroutine from those of other tests.
func TestLocker_GoroutineEndsOnceDropped(t *testing.T) {
	c := locktest.New(t, 1).Node(1).Coordinator()
	var l *gocronlock.Locker
	pprof.Do(t.Context(), pprof.Labels("test", t.Name()), func(context.Context) { l = newLocker(t, c, 10*time.Millisecond) })
	isRunning := func() bool {
		runtime.GC()
		var profile strings.Builder
		require.NoError(t, pprof.Lookup("goroutine").WriteTo(&profile, 1))
		return strings.Contains(profile.String(), strconv.Quote(t.Name()))
	}
	require.True(t, isRunning())
	runtime.KeepAlive(l)
	testutil.Poll(t, "the goroutine to end", func() bool { return !isRunning() })
}

func TestLocker_CopiesStrings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 1).Node(1).Coordinator()
		var reused testutil.ReusedStrings
		l, err := gocronlock.NewLocker(c, reused.New("cron/"), time.Minute)
		require.NoError(t, err)
		reused.Overwrite()
		lock, err := l.Lock(t.Context(), reused.New("job"))
		require.NoError(t, err)
		reused.Overwrite()
		require.NotNil(t, l.Lease("job"))
		require.Equal(t, "cron/job", l.Lease("job").Key())
		require.NoError(t, lock.Unlock(t.Context()))
	})
}

func TestNewElector_CopiesKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log testutil.Buffer
		c := locktest.New(t, 1, locktest.WithLogger(slog.New(slog.NewTextHandler(&log, nil)))).Node(1).Coordinator()
		lease, err := c.Acquire(t.Context(), "leader")
		require.NoError(t, err)
		var reused testutil.ReusedStrings
		_, err = gocronlock.NewElector(t.Context(), c, reused.New("leader"), coordinator.WithWaitTimeout(time.Second))
		require.NoError(t, err)
		reused.Overwrite()

		time.Sleep(2 * time.Second)
		require.Regexp(t, "the campaign has ended.* key=leader ", log.String())
		require.NoError(t, lease.Release(t.Context()))
	})
}

func TestShutdown_NilReceiver(t *testing.T) {
	var e *gocronlock.Elector
	require.ErrorIs(t, e.Shutdown(t.Context()), coordinator.ErrInvalid)
}
