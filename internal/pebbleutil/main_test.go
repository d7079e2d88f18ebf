package pebbleutil

import (
	"testing"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

func TestMain(m *testing.M) { pebbletest.Main(m) }
