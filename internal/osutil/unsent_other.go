//go:build !linux && !darwin

package osutil

// LimitUnsent does nothing on this system.
func LimitUnsent(uintptr, int) {}
