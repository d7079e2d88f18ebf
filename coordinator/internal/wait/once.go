package wait

import "sync"

// Once is like sync.Once, but concurrent callers wait on a channel instead of a mutex.
//
// That matters in a testing/synctest bubble, where time does not advance while a goroutine
// waits for a mutex. If the first call of Close waits for a timer and a second call waits
// for the first on a mutex, the timer never fires.
type Once struct {
	mu   sync.Mutex
	done chan struct{} // made by the first call, and closed when it returns
}

// Do calls fn if this is the first call. Otherwise it waits for the first call to return.
func (o *Once) Do(fn func()) {
	o.mu.Lock()
	first := o.done == nil
	if first {
		o.done = make(chan struct{})
	}
	o.mu.Unlock()

	if !first {
		<-o.done
		return
	}
	defer close(o.done)
	fn()
}
