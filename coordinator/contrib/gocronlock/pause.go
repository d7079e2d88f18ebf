package gocronlock

import (
	"sync"
	"time"
	"weak"
)

// minPause is the shortest pause that a pauseWatch notices. It limits the rate of the watch's
// timer.
const minPause = 50 * time.Millisecond

// A pauseWatch notices that the process has not run, as under SIGSTOP or in a stalled virtual
// machine.
//
// gocron does not tell a locker when a tick was due. If a process sleeps through a tick, another
// one runs that tick, and its hold ends. The first then resumes, and gocron calls Lock at once. The
// key is free, so the tick would run again. The watch tells Lock how old the tick can be.
type pauseWatch struct {
	pause time.Duration // the shortest gap between two beats that counts as a pause

	mu       sync.Mutex
	lastBeat time.Time
	from, to time.Time // of the latest pause
}

// watchPauses returns a watch for pauses of at least the given length. It runs until done is
// closed, or the caller no longer refers to it: gocron never closes a locker.
func watchPauses(pause time.Duration, done <-chan struct{}) *pauseWatch {
	w := &pauseWatch{pause: max(pause, minPause), lastBeat: time.Now()}
	go beat(weak.Make(w), w.pause/2, done)
	return w
}

// beat records a beat at each interval, until done is closed or the watch has been collected.
func beat(watch weak.Pointer[pauseWatch], interval time.Duration, done <-chan struct{}) {
	beats := time.Tick(interval)
	for {
		select {
		case <-beats:
			w := watch.Value()
			if w == nil {
				return
			}
			w.earliestTick(time.Now())
		case <-done:
			return
		}
	}
}

// earliestTick records a beat, and returns the earliest time at which a tick that arrives now can
// have been due. That is the start of a pause that has just ended, or else now.
func (w *pauseWatch) earliestTick(now time.Time) time.Time {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.lastBeat) >= w.pause {
		w.from = w.lastBeat
		w.to = now
	}
	w.lastBeat = now
	if now.Sub(w.to) < w.pause {
		return w.from
	}
	return now
}
