// Package logging selects JSON logs. Go initializes it before Dragonboat's logging library.
package logging

import (
	"log/slog"
	"os"
)

func init() { slog.SetDefault(slog.New(slog.NewJSONHandler(os.Stderr, nil))) }
