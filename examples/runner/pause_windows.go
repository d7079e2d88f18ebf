package runner

import "errors"

// Pause fails, because Windows has no SIGSTOP.
func (c *Cluster) Pause(int) {
	c.Do(func() error { return errors.New("this example pauses a process, which needs Linux or macOS") })
}

// Resume fails like Pause.
func (c *Cluster) Resume(node int) { c.Pause(node) }
