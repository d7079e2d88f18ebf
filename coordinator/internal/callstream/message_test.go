package callstream

import (
	"bytes"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMessages_Golden(t *testing.T) {
	var header strings.Builder
	fmt.Fprintf(&header, "service %s, denied %d, close ID %d\n", protocol.ServiceCalls, protocol.CodeDenied, closeID)
	fmt.Fprintf(&header, "limits: message %d, frame %d, messages %d, matches %d\n", maxMessageBytes, maxFrameBytes, maxFrameMessages, maxMatches)
	fmt.Fprintf(&header, "may have run: OK %d, unchanged %d, unknown %d\n", StatusOK, StatusUnchanged, StatusUnknown)
	fmt.Fprintf(&header, "not run: not owner %d, overloaded %d, denied %d, no method %d, invalid %d\n",
		StatusNotOwner, StatusOverloaded, StatusDenied, StatusNoMethod, StatusInvalid)
	protocoltest.CheckGolden(t, header.String(), testutil.Filled[hello](), testutil.Filled[Request](), testutil.Filled[Answer]())
}

// The peer would break the stream after a frame that it cannot decode.
func TestReply_FitsIntoFrame(t *testing.T) {
	matches := slices.Repeat([]string{strings.Repeat("m", maxMessageBytes/maxMatches)}, maxMatches)
	for _, test := range []struct {
		matches []string
		text    string
		want    Status
	}{
		{matches: matches, want: StatusUnchanged},
		{matches: matches, text: "too long", want: StatusUnknown},
		{matches: make([]string, maxMatches+1), want: StatusUnknown},
	} {
		a := &reply{hub: new(Hub)}
		a.Answer = Answer{ID: math.MaxUint64, Status: StatusUnchanged, Text: test.text, Matches: test.matches}
		a.fit(nil)
		var frame bytes.Buffer
		a.encode(&frame)
		require.LessOrEqual(t, frame.Len(), maxFrameBytes)
		require.NoError(t, decodeFrame(frame.Bytes(), func(got *Answer) { require.Equal(t, test.want, got.Status) }))
	}
}

func FuzzDecodeFrame(f *testing.F) {
	request, _ := cbor.Marshal(testutil.Filled[Request]())
	answer, _ := cbor.Marshal(testutil.Filled[Answer]())
	const emptyMap = 0xa0
	f.Add(slices.Concat(request, request))
	f.Add(slices.Concat(answer, answer[:len(answer)-1]))
	f.Add(bytes.Repeat([]byte{emptyMap}, maxFrameMessages+1))
	f.Fuzz(func(t *testing.T, frame []byte) {
		checkFrame(t, frame, (*Request).size)
		checkFrame(t, frame, (*Answer).size)
	})
}

// checkFrame checks that the messages of a frame are few, and no larger than the frame.
func checkFrame[M Request | Answer](t *testing.T, frame []byte, size func(*M) int) {
	var messages, total int
	err := decodeFrame(frame, func(m *M) {
		messages++
		total += size(m)
	})
	if err != nil {
		require.ErrorIs(t, err, errMalformed)
	}
	require.LessOrEqual(t, messages, maxFrameMessages)
	require.LessOrEqual(t, total, len(frame))
}
