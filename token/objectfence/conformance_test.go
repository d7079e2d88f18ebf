package objectfence_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token/objectfence"
	"github.com/palisade-go/palisade/token/objectfence/storetest"
)

func TestStore_Conformance(t *testing.T) {
	t.Run("file", func(t *testing.T) {
		storetest.Run(t, func(t *testing.T) objectfence.Store {
			store, err := objectfence.OpenFileStore(t.TempDir())
			require.NoError(t, err)
			return store
		})
	})
	t.Run("memory", func(t *testing.T) {
		storetest.Run(t, func(*testing.T) objectfence.Store { return objectfence.NewMemStore() })
	})
}
