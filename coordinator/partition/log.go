package partition

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// recordsPerMinute keeps thousands of partitions that fail together from filling the log.
const recordsPerMinute = 10

// A limitedLog logs records of one level at a limited rate.
type limitedLog struct {
	logger     *slog.Logger
	level      slog.Level
	limiter    *rate.Limiter
	suppressed atomic.Uint64
}

func newLimitedLog(logger *slog.Logger, level slog.Level) *limitedLog {
	limiter := rate.NewLimiter(rate.Every(time.Minute/recordsPerMinute), recordsPerMinute)
	return &limitedLog{logger: logger, level: level, limiter: limiter}
}

// log logs a record, unless too many were logged recently. The next record counts those.
func (l *limitedLog) log(message string, args ...any) {
	if !l.limiter.Allow() {
		l.suppressed.Add(1)
		return
	}
	if n := l.suppressed.Swap(0); n > 0 {
		args = append(args, "suppressed", n)
	}
	l.logger.Log(context.Background(), l.level, message, args...)
}
