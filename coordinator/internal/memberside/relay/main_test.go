package relay

import (
	"testing"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}
