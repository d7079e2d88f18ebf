package objectfence_test

import (
	"testing"

	"github.com/palisade-go/palisade/token/objectfence"
	"github.com/palisade-go/palisade/token/objectfence/storetest"
)

func newTestStore() objectfence.Store { return objectfence.NewMemStore() }

// The other tests of this package rely on the store in memory.
func TestMemStore_Conformance(t *testing.T) {
	storetest.Run(t, func(*testing.T) objectfence.Store { return newTestStore() })
}
