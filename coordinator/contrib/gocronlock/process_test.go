package gocronlock_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/go-co-op/gocron/v2"
	"github.com/google/uuid"
	"github.com/jonboulle/clockwork"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/contrib/gocronlock"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// schedulerEnv holds a schedulerConfig, and makes the test binary run a scheduler.
const schedulerEnv = "PALISADE_TEST_SCHEDULER"

type schedulerConfig struct {
	ID    int
	Dir   string
	Seeds []string
	Skew  time.Duration
}

// A report is one line of a scheduler's output.
type report struct {
	ID    int
	Tick  int64       // Unix time
	Token token.Token // 0 unless the job ran
	Stall bool        // the operating system did not run the process

	// Locked, if not 0, is the Unix time at which a call of Lock began that has now succeeded.
	Locked int64
}

// A reportingLocker passes the time of each successful call of Lock to locked.
type reportingLocker struct {
	gocron.Locker
	locked func(began time.Time)
}

func (l reportingLocker) Lock(ctx context.Context, name string) (gocron.Lock, error) {
	began := time.Now()
	lock, err := l.Locker.Lock(ctx, name)
	if err == nil {
		l.locked(began)
	}
	return lock, err
}

func TestMain(m *testing.M) {
	if env := os.Getenv(schedulerEnv); env != "" {
		var cfg schedulerConfig
		check(json.Unmarshal([]byte(env), &cfg))
		runScheduler(cfg)
		return
	}
	testutil.PrepareBubbles()
	m.Run()
}

type skewedClock struct {
	clockwork.Clock
	skew time.Duration
}

func (c skewedClock) Now() time.Time { return c.Clock.Now().Add(c.skew) }

// runScheduler runs a member and a job that ticks every second, until stdin is closed.
func runScheduler(cfg schedulerConfig) {
	ctx, clock := context.Background(), skewedClock{clockwork.NewRealClock(), cfg.Skew}
	out := log.New(os.Stdout, "", 0)
	send := func(r report) {
		line, err := json.Marshal(r)
		check(err)
		out.Print(string(line))
	}
	tick := func() int64 { return clock.Now().Round(time.Second).Unix() }
	go func() {
		for last := time.Now(); ; {
			time.Sleep(10 * time.Millisecond)
			now := time.Now()
			for s := last.Unix(); now.Sub(last) > 150*time.Millisecond && s <= now.Unix()+1; s++ {
				send(report{ID: cfg.ID, Tick: s, Stall: true})
			}
			last = now
		}
	}()

	c, err := member.Open(ctx, member.Config{Dir: cfg.Dir, Storage: member.Persistent, Cluster: "cron", Seeds: cfg.Seeds, Listen: cfg.Seeds[cfg.ID-1], TLS: transport.Insecure})
	check(err)
	check(c.WaitAvailable(ctx))
	locker, err := gocronlock.NewLocker(c, "cron/", time.Second)
	check(err)
	reporting := reportingLocker{locker, func(began time.Time) { send(report{ID: cfg.ID, Tick: tick(), Locked: began.Unix()}) }}
	s, err := gocron.NewScheduler(gocron.WithDistributedLocker(reporting), gocron.WithClock(clock))
	check(err)
	_, err = s.NewJob(gocron.CronJob("* * * * * *", true),
		gocron.NewTask(func() { send(report{ID: cfg.ID, Tick: tick(), Token: locker.Lease("job").Token()}) }),
		gocron.WithName("job"),
		gocron.WithEventListeners(gocron.AfterLockError(func(_ uuid.UUID, _ string, err error) {
			if !errors.Is(err, coordinator.ErrLocked) {
				log.Printf("scheduler %d, tick %d: %v", cfg.ID, tick(), err)
			}
			send(report{ID: cfg.ID, Tick: tick()})
		})))
	check(err)
	s.Start()
	_, err = io.Copy(io.Discard, os.Stdin)
	check(errors.Join(err, s.Shutdown(), c.Shutdown(ctx)))
}

// startScheduler starts a child process, and returns it with a function that shuts it down.
func startScheduler(t *testing.T, cfg schedulerConfig, reports chan<- report) (_ *os.Process, stop func()) {
	env, err := json.Marshal(cfg)
	require.NoError(t, err)
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env, cmd.Stderr = append(os.Environ(), schedulerEnv+"="+string(env)), os.Stderr
	stdin, err := cmd.StdinPipe()
	require.NoError(t, err)
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())

	exited := make(chan error, 1)
	go func() {
		defer close(exited)
		for lines := bufio.NewScanner(stdout); lines.Scan(); {
			var r report
			assert.NoError(t, json.Unmarshal(lines.Bytes(), &r))
			select {
			case reports <- r:
			case <-t.Context().Done():
			}
		}
		exited <- cmd.Wait()
	}()
	t.Cleanup(func() { <-exited })
	return cmd.Process, func() {
		require.NoError(t, stdin.Close())
		require.NoError(t, <-exited)
	}
}

// Each process is both a scheduler and a member, and its clock is 50 ms behind the previous one's.
// The first process, which wins most ticks, is down from tick 21 to tick 25.
//
// A process stall exceeds the skew that the Locker tolerates. The processes detect stalls with a
// timer that is independent of the locks, and the test replaces the affected ticks with later ones.
func TestLocker_SkewedProcessesRunEachTickOnce(t *testing.T) {
	testutil.Integration(t)
	addrs := testutil.ReserveAddrs(t, 3)
	reports := make(chan report, 1024)
	dir := t.TempDir()
	start := func(id int) (stop func()) {
		skew := -50 * time.Millisecond * time.Duration(id-1)
		_, stop = startScheduler(t, schedulerConfig{id, filepath.Join(dir, fmt.Sprint(id)), addrs, skew}, reports)
		return stop
	}
	stopFirst := start(1)
	start(2)
	start(3)

	var (
		latest  = map[int]int64{} // the last tick that each scheduler attempted
		runs    = map[int64][]report{}
		stalled = map[int64]bool{}
		timeout = time.After(4 * time.Minute)
	)
	receiveUntil := func(done func() bool) {
		for !done() {
			select {
			case r := <-reports:
				if r.Stall {
					stalled[r.Tick] = true
					continue
				}
				latest[r.ID] = r.Tick
				if r.Token != 0 {
					runs[r.Tick] = append(runs[r.Tick], r)
				}
			case <-timeout:
				require.FailNow(t, "timed out", "latest ticks: %v; stalled ticks: %d", latest, len(stalled))
			}
		}
	}
	receiveUntil(func() bool { return len(latest) == 3 })

	var last token.Token
	wins, checked, replaced, down := map[int]int{}, 0, 0, false
	for tick := max(latest[1], latest[2], latest[3]) + 2; checked < 60; tick++ {
		receiveUntil(func() bool { return min(latest[2], latest[3]) > tick && (down || latest[1] > tick) })
		if stalled[tick] {
			replaced++
			continue
		}
		require.Len(t, runs[tick], 1, "runs of tick %d (number %d)", tick, checked+1)
		run := runs[tick][0]
		require.Greater(t, run.Token, last)
		last = run.Token
		wins[run.ID]++
		switch checked++; checked {
		case 20:
			stopFirst()
			down = true
		case 25:
			start(1)
			down = false
		}
	}
	require.Positive(t, wins[2]+wins[3])
	t.Logf("runs by scheduler: %v; ticks replaced because of stalls: %d", wins, replaced)
}
