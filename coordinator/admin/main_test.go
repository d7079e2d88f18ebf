package admin_test

import (
	"testing"

	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }
