package router

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	sm "github.com/palisade-go/palisade/statemachine"
)

// fixedResult ends each proposal with err.
type fixedResult struct {
	protocol.LocalReplicas
	err error
}

func (r fixedResult) Propose(_ sm.GroupID, _ []byte, _ time.Duration, done func(error)) { done(r.err) }

func TestLocalMember_IgnoresTimeoutOfRaft(t *testing.T) {
	timeout := fmt.Errorf("not ready: %w", protocol.ErrRequestTimeout)
	for err, want := range map[error]bool{nil: false, timeout: false, context.DeadlineExceeded: true} {
		m := localMember{replicas: fixedResult{err: err}}
		failed := false
		m.Propose(1, nil, election, func() { failed = true })
		assert.Equal(t, want, failed, "%v", err)
	}
}
