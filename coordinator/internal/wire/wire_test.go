package wire

import (
	"bytes"
	"fmt"
	"reflect"
	"runtime"
	"slices"
	"testing"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	sm "github.com/palisade-go/palisade/statemachine"
)

func marshal(t testing.TB, message any) []byte {
	data, err := cbor.Marshal(message)
	require.NoError(t, err)
	return data
}

// Messages contain types of other packages, where editing a tag or reordering constants would
// silently change the protocol.
func TestGolden(t *testing.T) {
	header := fmt.Sprintf("version %d\nowner %x\nops %d\nend reasons %d\nreject reasons %d\n", protocol.Version, Secret{1}.Owner(),
		[]Op{OpAttach, OpDetach, OpPropose, OpQuery, OpCancel, OpAdmin, OpPing, OpCredit},
		[]sm.EndReason{sm.EndReleased, sm.EndCanceled, sm.EndExpired, sm.EndMaxHold, sm.EndClosed, sm.EndAbandoned, sm.EndRevoked},
		[]sm.CommandRejectReason{sm.RejectedLocked, sm.RejectedQueueFull, sm.RejectedInvalid, sm.RejectedVersion, sm.RejectedExhausted, sm.RejectedQuota, sm.RejectedNoSession, sm.RejectedMismatch})
	protocoltest.CheckGolden(t, header,
		testutil.Filled[Hello](), testutil.Filled[Welcome](), testutil.Filled[Request](), testutil.Filled[Response]())
}

func TestWrapEvents_RoundTrip(t *testing.T) {
	var events []sm.Event
	all := reflect.ValueOf(testutil.Filled[Event]())
	for _, field := range all.Fields() {
		event := field.Elem()
		zero := reflect.Zero(event.Type()) // must survive although all its fields are omitted
		events = append(events, event.Interface().(sm.Event), zero.Interface().(sm.Event))
	}
	wrapped, _ := WrapEvents(events)
	var decoded []Event
	require.NoError(t, Decode(marshal(t, wrapped), &decoded))
	got, err := UnwrapEvents(decoded)
	require.NoError(t, err)
	require.Equal(t, events, got)
}

// A page of keys is the largest response.
func TestLargestResponseFitsInFrame(t *testing.T) {
	const earlierResponses = 64 << 10
	const integers = 10 * 8 // each of at most ten can grow by 8 bytes
	const text = 2*sm.MaxNameBytes + sm.MaxRequestIDBytes + sm.MaxMetadataBytes + 8
	waiter := len(marshal(t, testutil.Filled[sm.Waiter]())) + integers + text
	holder := len(marshal(t, testutil.Filled[sm.Holder]())) + integers + text + sm.MaxKeyBytes + sm.MaxTraceBytes
	waiters := sm.MaxListedWaiters + protocol.MaxPageItems
	// A key without its holders and waiters is smaller than a holder.
	holders := sm.MaxListedHolders + 3*protocol.MaxPageItems
	require.LessOrEqual(t, earlierResponses+waiters*waiter+holders*holder, netstream.MaxFrameBytes)
	require.LessOrEqual(t, earlierResponses+waiters+holders, maxElements)
}

// withUnknownField returns the encodings of message in which one struct has an additional field.
func withUnknownField(t *testing.T, message any) (variants [][]byte) {
	var root any
	require.NoError(t, cbor.Unmarshal(marshal(t, message), &root))
	sorted, err := cbor.CanonicalEncOptions().EncMode()
	require.NoError(t, err)
	var visit func(value any)
	visit = func(value any) {
		switch value := value.(type) {
		case []any:
			for _, element := range value {
				visit(element)
			}
		case map[any]any:
			if len(value) == 1 && (value[uint64(1)] == "s" || value["s"] != nil) {
				return // a Go map
			}
			value[0] = []any{"new"} // sorts before all known fields
			data, err := sorted.Marshal(root)
			require.NoError(t, err)
			variants = append(variants, data)
			delete(value, 0)
			for _, field := range value {
				visit(field)
			}
		}
	}
	visit(root)
	require.NotEmpty(t, variants)
	return variants
}

func TestDecode_IgnoresUnknownFields(t *testing.T) {
	for _, want := range []any{testutil.Filled[Hello](), testutil.Filled[Welcome]()} {
		for _, data := range withUnknownField(t, want) {
			got := reflect.New(reflect.TypeOf(want))
			require.NoError(t, Decode(data, got.Interface()))
			require.Equal(t, want, got.Elem().Interface())
		}
	}
	want := testutil.Filled[Response]()
	for _, frame := range withUnknownField(t, want) {
		var got Response
		require.NoError(t, DecodeResponses(frame, func(r *Response) error {
			got = *r
			return nil
		}))
		require.Equal(t, want, got)
	}
}

func TestDecodeRequest_RefusesUnknownFieldsAndOps(t *testing.T) {
	known := testutil.Filled[Request]()
	known.ID = 7
	got, err := DecodeRequest(marshal(t, known))
	require.NoError(t, err)
	require.Equal(t, known, got)

	newOp := known
	newOp.Op = lastOp + 1
	for _, frame := range append(withUnknownField(t, known), marshal(t, newOp)) {
		got, err := DecodeRequest(frame)
		require.ErrorIs(t, err, ErrUnsupported)
		require.Equal(t, Request{ID: 7}, got)
	}
}

func allocatedBy(fn func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	fn()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func TestDecode_AllocationIsBounded(t *testing.T) {
	ignore := func(*Response) error { return nil }
	// page has the given number of keys, each with many holders that take one byte.
	const holders = maxElements/4 - 1
	page := func(keys int) []byte {
		key := marshal(t, protocol.Key{KeySummary: sm.KeySummary{Holders: make([]sm.Holder, holders)}})
		return marshal(t, map[int]any{12: map[int]any{5: slices.Repeat([]cbor.RawMessage{key}, keys)}})
	}
	largest := page(4)
	tooLarge := page(40)
	allocated := allocatedBy(func() { require.NoError(t, DecodeResponses(largest, ignore)) })
	require.Greater(t, allocated, uint64(100*len(largest)), "the frame must exercise the amplification")
	require.Less(t, allocated, uint64(64<<20))
	allocated = allocatedBy(func() {
		require.ErrorContains(t, DecodeResponses(tooLarge, ignore), "array elements")
		require.ErrorContains(t, Decode(tooLarge, new(Response)), "array elements")
	})
	require.Less(t, allocated, uint64(1<<20))

	request := marshal(t, Request{Query: protocol.Query{WaitQueues: &protocol.WaitQueuesQuery{Requests: make([]sm.OwnedLease, 100_000)}}})
	allocated = allocatedBy(func() {
		_, err := DecodeRequest(request)
		require.ErrorIs(t, err, ErrProtocol)
	})
	require.Less(t, allocated, uint64(len(request)))
}

func countElements(value any) (elements int) {
	switch value := value.(type) {
	case []any:
		elements = len(value)
		for _, element := range value {
			elements += countElements(element)
		}
	case map[any]any:
		for _, field := range value {
			elements += countElements(field)
		}
	}
	return elements
}

// FuzzCheckElements compares checkElements with the decoder.
func FuzzCheckElements(f *testing.F) {
	f.Add(marshal(f, testutil.Filled[Response]()))
	f.Add(marshal(f, []any{bytes.Repeat([]byte{0x9b}, 300), 1.5, -1 << 40, make([]bool, 30)}))
	f.Add([]byte{0x5b, 0xff})
	f.Fuzz(func(t *testing.T, data []byte) {
		_ = checkElements(data, 1) // must not panic
		var value any
		if newDecoder(cbor.DecOptions{DupMapKey: cbor.DupMapKeyEnforcedAPF}).Unmarshal(data, &value) != nil {
			return
		}
		elements := uint64(countElements(value))
		require.NoError(t, checkElements(data, elements))
		if elements > 0 {
			require.Error(t, checkElements(data, elements-1))
		}
	})
}
