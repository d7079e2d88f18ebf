package admission

import (
	"testing"

	"github.com/palisade-go/palisade/coordinator/internal/testing/wiretest"
)

func TestMessages_Golden(t *testing.T) {
	wiretest.CheckGolden(t, "", wiretest.Filled[message](), wiretest.Filled[introduction]())
}
