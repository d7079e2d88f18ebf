//go:build !linux || !(amd64 || arm64)

package pebbleutil

import "github.com/cockroachdb/pebble/v2/vfs"

// syncWithoutProcessor is the ordinary sync on these systems.
func syncWithoutProcessor(file vfs.File) error { return file.SyncData() }
