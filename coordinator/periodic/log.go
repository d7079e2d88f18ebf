package periodic

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// This file has a job's log records. Each passes the job's name as "key", for NormalizeKey.

const (
	// Bounds of the backoff between the records about work or a save that is still running.
	minProgressInterval = 30 * time.Second
	maxProgressInterval = 5 * time.Minute
	// overdueLimit is that of the alert PalisadeJobOverdue.
	overdueLimit = time.Hour
)

// logs has the limits that a Runner's jobs share. Each kind of record has its own, so that many
// saved periods cannot hide one that hangs.
type logs struct {
	failed  *bridge.LimitedLog
	saved   *bridge.LimitedLog
	running *bridge.LimitedLog
	slow    *bridge.LimitedLog
}

func newLogs(logger *slog.Logger) logs {
	return logs{
		failed:  bridge.NewLimitedLog(logger, slog.LevelError),
		saved:   bridge.NewLimitedLog(logger, slog.LevelInfo),
		running: bridge.NewLimitedLog(logger, slog.LevelInfo),
		slow:    bridge.NewLimitedLog(logger, slog.LevelWarn),
	}
}

// log logs a record without a limit.
func (w *worker[Tx]) log(level slog.Level, message string, args ...any) {
	w.c.Logger().Log(context.Background(), level, message, append([]any{"key", w.job.Name}, args...)...)
}

// logFailure logs err. Only a repeated failure is subject to the limit, so the log names every job
// that fails.
func (w *worker[Tx]) logFailure(err error, isRepeated bool) {
	const message = "a periodic job has failed, and will be tried again"
	if isRepeated {
		w.logs.failed.Log(message, "key", w.job.Name, "cause", err)
	} else {
		w.log(slog.LevelError, message, "cause", err)
	}
}

func (w *worker[Tx]) logSaved(p Period, workTime, saveTime time.Duration) {
	w.logs.saved.Log("a periodic job has saved a period", "key", w.job.Name, "from", p.From, "to", p.To,
		"work", workTime.Round(time.Millisecond), "save", saveTime.Round(time.Millisecond))
}

// usualWorkTime returns how long the work of p may take without a warning: until the job begins to
// fall behind, or the alert fires. It measures the period after p, because p can be a partial one.
func (j Job) usualWorkTime(p Period) time.Duration {
	following, err := j.periodFrom(p.To)
	if err != nil {
		return overdueLimit
	}
	return min(following.To.Sub(following.From), overdueLimit)
}

// watch calls fn, which is the named step of p, and returns how long that has taken. It adds the
// step and the period to an error. Meanwhile it logs that the step is still running, as a warning
// once that has taken longer than usual.
func (w *worker[Tx]) watch(step string, p Period, usual time.Duration, fn func() error) (time.Duration, error) {
	began := time.Now()
	var logging sync.WaitGroup
	defer logging.Wait()
	// The records go on after Run is stopped, because fn may ignore its context.
	watching, stop := context.WithCancel(context.Background())
	defer stop()
	logging.Go(func() {
		intervals := wait.Backoff{Base: minProgressInterval, Limit: maxProgressInterval}
		for wait.Sleep(watching, intervals.Next()) {
			elapsed := time.Since(began)
			log := w.logs.running
			if elapsed > usual {
				log = w.logs.slow
			}
			log.Log("a periodic job is still running", "key", w.job.Name, "from", p.From, "to", p.To,
				"step", step, "elapsed", elapsed.Round(time.Second))
		}
	})

	if err := fn(); err != nil {
		return 0, fmt.Errorf("the %s of the period from %s to %s: %w", step, formatTime(p.From), formatTime(p.To), err)
	}
	return time.Since(began), nil
}
