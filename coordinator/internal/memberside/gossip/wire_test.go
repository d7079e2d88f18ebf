package gossip

import (
	"testing"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/admission"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMessages_Golden(t *testing.T) {
	protocoltest.CheckGolden(t, "", testutil.Filled[message](), testutil.Filled[admission.Introduction]())
}
