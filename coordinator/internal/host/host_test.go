package host

import (
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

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
