package bridge

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

// recordsPerMinute keeps thousands of partitions or jobs that fail together from filling the log.
const recordsPerMinute = 10

// A LimitedLog logs records of one level at a limited rate. It is safe for concurrent use.
type LimitedLog struct {
	logger     *slog.Logger
	level      slog.Level
	limiter    *rate.Limiter
	suppressed atomic.Uint64
}

// NewLimitedLog returns a LimitedLog that has a limit of its own.
func NewLimitedLog(logger *slog.Logger, level slog.Level) *LimitedLog {
	limiter := rate.NewLimiter(rate.Every(time.Minute/recordsPerMinute), recordsPerMinute)
	return &LimitedLog{logger: logger, level: level, limiter: limiter}
}

// Log logs a record, unless too many were logged recently. The next record counts those.
func (l *LimitedLog) Log(message string, args ...any) {
	if !l.limiter.Allow() {
		l.suppressed.Add(1)
		return
	}
	if n := l.suppressed.Swap(0); n > 0 {
		args = append(args, "suppressed", n)
	}
	l.logger.Log(context.Background(), l.level, message, args...)
}
