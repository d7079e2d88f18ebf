package dashboard

import (
	"context"
	"sync"
	"time"
)

const (
	// scanCacheTTL is the minimum time between scans.
	scanCacheTTL = 2 * time.Second
	// scanWait is how long a request waits for a scan if it can show the previous one instead.
	scanWait = 100 * time.Millisecond
	// scanGrace is how long after its expiry a scan can still be shown in that way.
	scanGrace = 30 * time.Second
)

// A readResult is the immutable result of a scan of many keys.
type readResult interface {
	// cost returns the duration of the scan, and its error.
	cost() (time.Duration, error)
}

// A sharedRead shares one scan between requests.
type sharedRead[R readResult] struct {
	mu      sync.Mutex
	result  R
	expires time.Time     // zero until there is a result
	running chan struct{} // closed when the current scan ends; nil if there is none
}

// get returns the cached result, and starts scan if that has expired.
//
// Only a scan of all keys can find the oldest leases, and it takes seconds for a million keys. So
// that an open page keeps updating meanwhile, get returns the previous result if the scan does not
// end within scanWait. It waits to the end only if there is no recent result.
//
// If ctx is done first, get returns its error. Other requests share the scan, so the scan goes on.
func (s *sharedRead[R]) get(ctx context.Context, scan func(context.Context) R) (R, error) {
	s.mu.Lock()
	previous := s.result
	overdue := time.Since(s.expires)
	if overdue < 0 {
		s.mu.Unlock()
		return previous, nil
	}
	if s.running == nil {
		s.running = make(chan struct{})
		go func() { s.finish(scan(context.WithoutCancel(ctx))) }()
	}
	done := s.running
	s.mu.Unlock()

	var timeout <-chan time.Time
	if overdue < scanGrace {
		timeout = time.After(scanWait)
	}
	select {
	case <-timeout:
		return previous, nil
	case <-ctx.Done():
		var none R
		return none, ctx.Err()
	case <-done:
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.result, nil
}

// finish caches the result of the current scan. Slow scans are cached longer, so that scanning
// takes at most a tenth of the time. Failed scans are not, so that a client's page recovers soon
// after its connection.
func (s *sharedRead[R]) finish(result R) {
	ttl := scanCacheTTL
	if duration, err := result.cost(); err == nil {
		ttl = max(ttl, 9*duration)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.result = result
	s.expires = time.Now().Add(ttl)
	close(s.running)
	s.running = nil
}

func (s *sharedRead[R]) isRunning() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running != nil
}
