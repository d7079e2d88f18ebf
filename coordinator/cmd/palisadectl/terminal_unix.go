//go:build unix

package main

import "golang.org/x/sys/unix"

// foregroundGroup returns the foreground process group of the controlling terminal, or -1.
func foregroundGroup() int {
	tty, err := openTerminal()
	if err != nil {
		return -1
	}
	defer unix.Close(tty)
	group, err := unix.IoctlGetInt(tty, unix.TIOCGPGRP)
	if err != nil {
		return -1
	}
	return group
}

// moveTerminal changes the foreground process group of the controlling terminal, if it
// is currently from. It reports whether it did.
func moveTerminal(from, to int) bool {
	tty, err := openTerminal()
	if err != nil {
		return false
	}
	defer unix.Close(tty)
	current, err := unix.IoctlGetInt(tty, unix.TIOCGPGRP)
	return err == nil && current == from && unix.IoctlSetPointerInt(tty, unix.TIOCSPGRP, to) == nil
}

func openTerminal() (int, error) { return unix.Open("/dev/tty", unix.O_RDWR|unix.O_NONBLOCK, 0) }
