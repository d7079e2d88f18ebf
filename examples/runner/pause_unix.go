//go:build unix

package runner

import "syscall"

// Pause suspends a node with SIGSTOP.
func (c *Cluster) Pause(node int) { c.signal(node, syscall.SIGSTOP, "SIGSTOP") }

// Resume continues a paused node with SIGCONT.
func (c *Cluster) Resume(node int) { c.signal(node, syscall.SIGCONT, "SIGCONT") }
