package testutil

import (
	"log"
	"log/slog"
	"testing"
)

// SetDefaultLogger replaces slog.Default until the test ends. The test must not be parallel.
func SetDefaultLogger(t testing.TB, logger *slog.Logger) {
	previous := slog.Default()
	// slog.SetDefault also redirects package log, and does not undo that.
	output := log.Writer()
	flags := log.Flags()
	slog.SetDefault(logger)
	t.Cleanup(func() {
		slog.SetDefault(previous)
		log.SetOutput(output)
		log.SetFlags(flags)
	})
}
