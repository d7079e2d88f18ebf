package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

func TestError_Format(t *testing.T) {
	cause := errors.New("why")
	require.EqualError(t, &Error{"Acquire", "key", OutcomeNotApplied, cause}, `palisade: Acquire "key": why`)
	require.EqualError(t, &Error{"Do", "a\x00", OutcomeApplied, cause}, `palisade: Do "a\x00": why`)
	require.EqualError(t, &Error{Op: "WaitAvailable", Err: cause}, `palisade: WaitAvailable: why`)
	require.ErrorIs(t, fmt.Errorf("wrapped: %w", &Error{Err: cause}), cause)
	require.Equal(t, OutcomeUnknown, (&Error{}).Outcome)

	since := time.Date(2026, 11, 29, 12, 0, 0, 0, time.UTC)
	one := token.Token(7)
	locked := &LockedError{[]Holder{{Key: "a", Request: Request{Process: Process{Node: 2}, Token: one, Since: since, Metadata: "a secret"}}, {Key: "b", Request: Request{Process: Process{Client: "worker", Instance: "pod-7"}, Token: one, Since: since}}}}
	require.EqualError(t, locked, `key is locked: "a" is held by node 2 with token 7 since about 2026-11-29T12:00:00Z; "b" is held by client worker/pod-7 with token 7 since about 2026-11-29T12:00:00Z`)
	require.ErrorIs(t, locked, ErrLocked)
	require.NotErrorIs(t, locked, ErrLimitExceeded)
	require.ErrorContains(t, &LockedError{[]Holder{{Revoked: true}}}, "(revoked)")
	require.EqualError(t, &LockedError{}, "key is locked: reserved by an earlier waiter")
}

func TestRejectionError(t *testing.T) {
	for reason, want := range map[statemachine.CommandRejectReason]error{
		statemachine.RejectedLocked:      ErrLocked,
		statemachine.RejectedSessionFull: ErrLimitExceeded,
		statemachine.RejectedQueueFull:   ErrLimitExceeded,
		statemachine.RejectedExhausted:   token.ErrExhausted,
		statemachine.RejectedInvalid:     ErrInvalid,
		statemachine.RejectedVersion:     ErrInvalid,
	} {
		err := rejectionError(session.Rejected{Reason: reason})
		require.ErrorIs(t, err, want)
		require.NotErrorIs(t, err, ErrUnavailable)
	}
}

// ResultOverQuota fires an alert, so a caller must not get it by taking more locks than one process
// can hold.
func TestRejectionError_FixedLimitIsNoQuota(t *testing.T) {
	err := rejectionError(session.Rejected{Reason: statemachine.RejectedSessionFull})
	require.Equal(t, ResultNodeFull, resultOf(err))
}

func TestLossReason_DistinctDescriptions(t *testing.T) {
	seen := make(map[string]bool)
	for reason := session.LostRenewalTimeout; reason <= session.LostUnknown; reason++ {
		text := lossReasonOf(reason).description()
		require.NotEmpty(t, text)
		require.False(t, seen[text], "duplicate description %q", text)
		seen[text] = true
	}
}

func TestAppendPeerErrors_QuotesOneErrorOfEachKind(t *testing.T) {
	var peers []protocol.Peer
	for node := uint64(1); node <= 9; node++ {
		err := fmt.Errorf("dial %d: %w", node, context.DeadlineExceeded)
		switch {
		case node <= 3:
			err = &protocol.PeerRejectedError{Name: fmt.Sprint("host-", node), ByPeer: node == 1, Reason: "certificate", Detail: fmt.Sprint("detail ", node), Advice: "renew"}
		case node == 4:
			err = &protocol.PeerRejectedError{Name: fmt.Sprint("host-", node), Reason: "protocol", Detail: "old", Advice: "upgrade"}
		case node == 5:
			err = nil
		}
		peers = append(peers, protocol.Peer{Node: statemachine.NodeID(node), Name: fmt.Sprint("host-", node), Err: err})
	}
	err := appendPeerErrors(ErrUnavailable, peers)
	require.EqualError(t, err, "unavailable; host-1 rejected this process (certificate): detail 1: renew (also host-2, host-3)"+
		"; this process rejected host-4 (protocol): old: upgrade"+
		"; cannot reach host-6: dial 6: context deadline exceeded; also unreachable: host-7, host-8, host-9")
	require.ErrorIs(t, err, ErrPeerRejected)
	require.NotErrorIs(t, err, context.DeadlineExceeded)
}

func TestLockedError_MessageIsBounded(t *testing.T) {
	holders := make([]Holder, 16)
	for i := range holders {
		holders[i].Key = strings.Repeat("k", 512)
	}
	message := (&LockedError{holders}).Error()
	require.Less(t, len(message), 500, message)
	require.Contains(t, message, "(+13 more)")
}

func TestError_EncodesAsMessage(t *testing.T) {
	data, err := json.Marshal(&Error{"Acquire", "key", OutcomeNotApplied, ErrLocked})
	require.NoError(t, err)
	require.JSONEq(t, `"palisade: Acquire \"key\": key is locked"`, string(data))
}
