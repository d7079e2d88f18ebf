package locktest

import (
	"context"
	"fmt"
	"log/slog"
	"runtime/pprof"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// leakDetector finds goroutines that outlive a cluster. Nodes are opened with a
// pprof label that their goroutines inherit, which distinguishes them from the
// goroutines of other clusters.
type leakDetector struct{ label string }

const leakLabel = "locktest"

// clusterCount gives each cluster a unique label.
var clusterCount atomic.Uint64

func newLeakDetector() *leakDetector {
	return &leakDetector{label: fmt.Sprintf("cluster-%d", clusterCount.Add(1))}
}

// track calls open and labels the goroutines that it starts.
func (l *leakDetector) track(open func()) {
	pprof.Do(context.Background(), pprof.Labels(leakLabel, l.label), func(context.Context) { open() })
}

// wait waits up to timeout for the labeled goroutines to exit, and returns the
// stacks of those that remain.
func (l *leakDetector) wait(timeout time.Duration) string {
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	ticker := time.NewTicker(pollInterval)
	defer ticker.Stop()
	for {
		left := l.stacks()
		if left == "" {
			return ""
		}
		select {
		case <-ticker.C:
		case <-timer.C:
			return left
		}
	}
}

// stacks returns the stacks of the labeled goroutines.
func (l *leakDetector) stacks() string {
	var profile strings.Builder
	if err := pprof.Lookup("goroutine").WriteTo(&profile, 1); err != nil {
		return fmt.Sprintf("read goroutine profile: %v", err)
	}
	label := fmt.Sprintf("%q:%q", leakLabel, l.label)
	var found []string
	for stack := range strings.SplitSeq(profile.String(), "\n\n") {
		if strings.Contains(stack, label) {
			found = append(found, stack)
		}
	}
	return strings.Join(found, "\n\n")
}

// logTail retains the end of the node logs, to print if the test fails.
type logTail struct {
	mu   sync.Mutex
	text []byte
}

const maxLogBytes = 32 << 10

func (l *logTail) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelInfo}))
}

// Write implements io.Writer.
func (l *logTail) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, p...)
	if over := len(l.text) - maxLogBytes; over > 0 {
		l.text = append(l.text[:0], l.text[over:]...)
	}
	return len(p), nil
}

// String returns the retained output.
func (l *logTail) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return string(l.text)
}
