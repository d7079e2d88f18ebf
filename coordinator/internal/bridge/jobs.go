package bridge

import (
	"sync"
	"sync/atomic"
	"time"
)

// Jobs is what package periodic tells package metrics about one process. The zero value is ready to
// use.
type Jobs struct {
	mu   sync.Mutex
	jobs map[*Job]bool
}

// A Job is a call of Run. It holds a time and not a duration, so that the gauge grows while that
// call hangs.
type Job struct {
	key string
	due atomic.Int64 // in Unix milliseconds
}

// Add adds a job for key. It counts as overdue from now on, until SetDue is called.
func (js *Jobs) Add(key string) *Job {
	j := &Job{key: key}
	j.SetDue(time.Now())
	js.mu.Lock()
	defer js.mu.Unlock()
	if js.jobs == nil {
		js.jobs = map[*Job]bool{}
	}
	js.jobs[j] = true
	return j
}

// Remove undoes Add.
func (js *Jobs) Remove(j *Job) {
	js.mu.Lock()
	defer js.mu.Unlock()
	delete(js.jobs, j)
}

// Overdue returns how overdue the job of each key is, or 0 if it is not.
func (js *Jobs) Overdue() map[string]time.Duration {
	js.mu.Lock()
	defer js.mu.Unlock()
	overdue := map[string]time.Duration{}
	for j := range js.jobs {
		overdue[j.key] = max(overdue[j.key], time.Since(time.UnixMilli(j.due.Load())))
	}
	return overdue
}

// SetDue records when the oldest unfinished period is due.
func (j *Job) SetDue(t time.Time) { j.due.Store(t.UnixMilli()) }

// MarkStopped makes the job overdue from now on, unless it already is. An alert then need not wait
// for the end of a period that cannot run.
func (j *Job) MarkStopped() { j.due.Store(min(j.due.Load(), time.Now().UnixMilli())) }
