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
)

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
