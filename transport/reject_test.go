package transport_test

import (
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

func TestReply_Encoding(t *testing.T) {
	t.Run("golden", func(t *testing.T) {
		// These bytes define the wire format and must not change.
		require.Equal(t, "020000", hex.EncodeToString(transport.AppendReply(nil, 0, "")))
		require.Equal(t, "0201006e6f", hex.EncodeToString(transport.AppendReply(nil, transport.CodeAdmit, "no")))
	})
	t.Run("rejection", func(t *testing.T) {
		peer := transport.Peer{Hello: hello(7), Address: "b:7400"}
		rejected, err := transport.ParseReply(transport.AppendReply(nil, 300, "denied: ü"), peer)
		require.NoError(t, err)
		require.Equal(t, &transport.RejectedError{Peer: peer, ByPeer: true, Code: 300, Reason: "denied: ü"}, rejected)
	})
	t.Run("acceptance", func(t *testing.T) {
		rejected, err := transport.ParseReply(transport.AppendReply(nil, 0, ""), transport.Peer{})
		require.NoError(t, err)
		require.Nil(t, rejected)
	})
	t.Run("malformed", func(t *testing.T) {
		for _, wire := range []string{"", "\x02", "\x02\x00", "\x01\x00\x00", "\x02\x00\x00no", "\x02\x01\x00" + strings.Repeat("x", 513)} {
			_, err := transport.ParseReply([]byte(wire), transport.Peer{})
			require.ErrorIs(t, err, transport.ErrReply, "%q", wire)
		}
	})
	t.Run("truncates reason", func(t *testing.T) {
		for length := 500; length < 520; length++ {
			wire := transport.AppendReply(nil, transport.CodeAdmit, strings.Repeat("x", length)+"üü")
			rejected, err := transport.ParseReply(wire, transport.Peer{})
			require.NoError(t, err)
			require.LessOrEqual(t, len(rejected.Reason), transport.MaxReasonBytes)
			require.GreaterOrEqual(t, len(rejected.Reason), min(length, transport.MaxReasonBytes-1))
			require.True(t, utf8.ValidString(rejected.Reason), "invalid UTF-8: %q", rejected.Reason)
		}
	})
	t.Run("removes control characters", func(t *testing.T) {
		wire := append(transport.AppendReply(nil, transport.CodeAdmit, ""), "a\nb\x1b[2J\xff\x00c"...)
		rejected, err := transport.ParseReply(wire, transport.Peer{})
		require.NoError(t, err)
		require.Equal(t, "a b [2J  c", rejected.Reason)
	})
}

func TestCode_WireValues(t *testing.T) {
	for code, text := range map[transport.Code]string{
		1: "handshake", 2: "certificate", 3: "identity", 4: "cluster", 5: "protocol",
		6: "too many connections", 256: "admit", 300: "code 300",
	} {
		require.Equal(t, text, code.String())
	}
	require.EqualValues(t, 256, transport.CodeAdmit)
}

func TestRejectedError(t *testing.T) {
	cause := errors.New("duplicate node")
	ours := &transport.RejectedError{
		Peer: transport.Peer{Hello: hello(2), Address: "b:7400"}, Code: transport.CodeAdmit, Reason: cause.Error(), Err: cause,
	}
	require.EqualError(t, ours, `transport: rejected node 2 at "b:7400": duplicate node (admit)`)
	require.ErrorContains(t, &transport.RejectedError{Code: transport.CodeAdmit + 1}, "(admit)")
	require.ErrorIs(t, ours, transport.ErrRejected)
	require.ErrorIs(t, ours, cause)
	require.NotErrorIs(t, ours, transport.ErrUnreachable)

	theirs := &transport.RejectedError{ByPeer: true, Code: transport.CodeCluster, Reason: "no"}
	require.EqualError(t, fmt.Errorf("dial: %w", theirs), "dial: transport: rejected by unknown node: no (cluster)")
	require.ErrorIs(t, theirs, transport.ErrRejected)
}

func FuzzReply(f *testing.F) {
	f.Add(transport.AppendReply(nil, 0, ""))
	f.Add(transport.AppendReply(nil, transport.CodeAdmit, "denied: ü"))
	f.Fuzz(func(t *testing.T, wire []byte) {
		rejected, err := transport.ParseReply(wire, transport.Peer{})
		switch {
		case err != nil:
			require.ErrorIs(t, err, transport.ErrReply)
		case rejected == nil:
			require.Equal(t, transport.AppendReply(nil, 0, ""), wire)
		default:
			require.NotZero(t, rejected.Code)
			require.LessOrEqual(t, len(rejected.Reason), transport.MaxReasonBytes)
			require.NotContains(t, rejected.Reason, "\n", "the reason is logged")
		}
	})
}
