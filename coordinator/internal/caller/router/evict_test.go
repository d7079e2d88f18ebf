package router

import (
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/caller/router/remote"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

func TestOnRefusal(t *testing.T) {
	known := protocol.Cluster{ID: 1, Generation: 5, Version: 10}
	for name, tc := range map[string]struct {
		refusal  protocol.EvictedError
		believed bool
	}{
		"newer catalog":     {protocol.EvictedError{Cluster: 1, Generation: 5, Version: 11}, true},
		"same catalog":      {protocol.EvictedError{Cluster: 1, Generation: 5, Version: 10}, true},
		"recovered cluster": {protocol.EvictedError{Cluster: 2, Generation: 6, Version: 1}, true},
		"older catalog":     {protocol.EvictedError{Cluster: 1, Generation: 5, Version: 9}, false},
		"another cluster":   {protocol.EvictedError{Cluster: 2, Generation: 5, Version: 11}, false},
	} {
		r := New(Config{Logger: slog.New(slog.DiscardHandler)})
		r.latest.Store(&known)
		close(r.connected)
		r.onRefusal(&tc.refusal)
		require.Equal(t, tc.believed, len(r.evicted) > 0, name)
	}
}

func TestCheckFirst_AfterEviction(t *testing.T) {
	r := New(Config{})
	r.beforeEviction = &protocol.Cluster{ID: 1, Generation: 5, Version: 10}
	refusal := &protocol.EvictedError{Cluster: 1, Generation: 5, Version: 11}
	for name, tc := range map[string]struct {
		cluster protocol.Cluster
		refusal *protocol.EvictedError
		ok      bool
	}{
		"readmitted":        {protocol.Cluster{ID: 1, Generation: 5, Version: 12}, refusal, true},
		"recovered cluster": {protocol.Cluster{ID: 2, Generation: 6, Version: 1}, refusal, true},
		"older catalog":     {protocol.Cluster{ID: 1, Generation: 5, Version: 10}, refusal, false},
		"another cluster":   {protocol.Cluster{ID: 2, Generation: 5, Version: 12}, nil, false},
	} {
		r.refusal = tc.refusal
		err := r.checkFirstLocked(&remote.Conn{Node: 1, Cluster: tc.cluster})
		require.Equal(t, tc.ok, err == nil, "%s: %v", name, err)
	}
}
