package admin

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
)

func TestPendingStep_ActionsAreThoseOfCatalog(t *testing.T) {
	for action, sent := range map[string]string{
		ActionReplaceMember:  catalog.PendingReplaceMember,
		ActionRemoveMember:   catalog.PendingRemoveMember,
		ActionAddReplica:     catalog.PendingAddReplica,
		ActionRemoveReplica:  catalog.PendingRemoveReplica,
		ActionFinishRecovery: catalog.PendingFinishRecovery,
		ActionFinishStarting: catalog.PendingFinishStarting,
	} {
		assert.Equal(t, sent, action)
	}
}
