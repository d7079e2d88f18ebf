package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/backend"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/identity"
	"github.com/palisade-go/palisade/coordinator/internal/raftnode"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/statemachine/pebblestore"
	"github.com/palisade-go/palisade/transport"
)

func TestRejectionError_ExplainsMigration(t *testing.T) {
	h := &Host{
		id:  &identity.Identity{Bootstrap: identity.Bootstrap{Epoch: 4}},
		cfg: Config{WrapRejection: func(r *transport.RejectedError) error { return r }},
	}
	explain := func(epoch uint64, versions transport.Versions) (r *transport.RejectedError) {
		hello := transport.Hello{Bootstrap: identity.Bootstrap{Epoch: epoch}.Encode(), Protocol: versions}
		require.ErrorAs(t, h.rejectionError(&transport.RejectedError{Code: transport.CodeCluster, Peer: transport.Peer{Hello: hello}}), &r)
		return r
	}
	require.Equal(t, transport.CodeProtocol, explain(3, transport.Versions{Lowest: 1, Highest: 1}).Code)
	require.Contains(t, explain(3, protocol).Reason, "set Config.Epoch to 4")
	require.Contains(t, explain(5, protocol).Reason, "set Config.Epoch to 5")
	require.Equal(t, "epoch is 4 here and 6 there", explain(6, protocol).Reason)
}

func TestDirectoryError_Classifies(t *testing.T) {
	newerFormat := fmt.Errorf("%w: %w", statemachine.ErrMalformed, statemachine.ErrUnsupportedVersion)
	for cause, want := range map[error]error{
		pebblestore.ErrInUse:      identity.ErrInUse,
		newerFormat:               identity.ErrFormat,
		statemachine.ErrMalformed: identity.ErrCorrupt,
		raftnode.ErrIdentity:      identity.ErrCorrupt,
		raftnode.ErrHostName:      nil,
	} {
		err := directoryError("dir", fmt.Errorf("group 7: %w", cause))
		require.ErrorIs(t, err, cause)
		for _, class := range []error{identity.ErrInUse, identity.ErrFormat, identity.ErrCorrupt} {
			require.Equal(t, class == want, errors.Is(err, class), "errors.Is(%q, %q)", err, class)
		}
	}
}

type discardSink struct{}

func (discardSink) Applied(statemachine.Index, []statemachine.Event) {}
func (discardSink) Installed(statemachine.SessionState)              {}
func (discardSink) Leader(backend.LeaderInfo)                        {}

// A lagging replica must not return a state older than one that the caller has seen.
func TestQuery_MinIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		network := transport.NewMemory(1)
		defer network.Close()
		peers := map[statemachine.NodeID]string{1: "a:1", 2: "b:1", 3: "c:1"}
		env := hooks.From(t.Context())
		env.Network, env.Dialer = network.Join, func(transport.Identity) transport.StreamDialer { return nil }
		hosts := map[statemachine.NodeID]*Host{}
		for id, address := range peers {
			h, err := Open(t.Context(), Config{
				Dir: t.TempDir(), Cluster: "test", Node: id, Peers: peers, Listen: address, Groups: 1,
				ElectionTimeout: time.Second, Logger: slog.New(slog.DiscardHandler), Env: env,
			})
			require.NoError(t, err)
			defer h.Close()
			require.NoError(t, h.Start(func(statemachine.GroupID) backend.Sink { return discardSink{} }, func(err error) { t.Error(err) }))
			hosts[id] = h
		}
		query := func(id statemachine.NodeID, q backend.Query) (backend.Result, error) {
			ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
			defer cancel()
			return hosts[id].Query(ctx, 1, q)
		}
		index := func(id statemachine.NodeID, q backend.Query) statemachine.Index {
			result, err := query(id, q)
			require.NoError(t, err)
			return result.Index
		}
		stale := index(1, backend.Query{Linearizable: true})
		synctest.Wait()
		leader := hosts[1].Status(1).Leader
		lagging := leader%3 + 1
		network.Isolate(peers[lagging])
		done := make(chan error, 1)
		hosts[leader].Propose(1, backend.OpenBatch(backend.MemberSession(statemachine.Owner{1}, leader)), time.Minute, func(err error) { done <- err })
		require.NoError(t, <-done)
		seen := index(leader, backend.Query{})

		require.Equal(t, stale, index(lagging, backend.Query{MinIndex: stale}))
		_, err := query(lagging, backend.Query{MinIndex: seen})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		network.HealAll()
		require.Equal(t, seen, index(lagging, backend.Query{MinIndex: seen}))
	})
}
