//go:build unix && !linux

package main

import "syscall"

// configureParent does nothing: the parent-death signal and subreapers need Linux.
func configureParent(*syscall.SysProcAttr) {}
