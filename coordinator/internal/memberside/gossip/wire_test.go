package gossip

import (
	"testing"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/admission"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
)

func TestMessages_Golden(t *testing.T) {
	protocoltest.CheckGolden(t, "", protocoltest.Filled[message](), protocoltest.Filled[admission.Introduction]())
}
