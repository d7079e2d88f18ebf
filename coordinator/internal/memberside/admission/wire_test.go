package admission

import (
	"testing"

	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
)

func TestMessages_Golden(t *testing.T) {
	protocoltest.CheckGolden(t, "", protocoltest.Filled[message](), protocoltest.Filled[introduction]())
}
