package relay

import (
	"flag"
	"fmt"
	"os"
	"reflect"
	"testing"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/wire"
	sm "github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

var update = flag.Bool("update", false, "rewrite the golden file; an incompatible change needs a new protocol version")

// filled returns a T in which every field is set, recursively.
func filled[T any]() (value T) {
	fill(reflect.ValueOf(&value).Elem())
	return value
}

func fill(v reflect.Value) reflect.Value {
	create := func(t reflect.Type) reflect.Value { return fill(reflect.New(t).Elem()) }
	switch t := v.Type(); t.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			fill(v.Field(i))
		}
	case reflect.Pointer:
		v.Set(create(t.Elem()).Addr())
	case reflect.Slice:
		v.Set(reflect.Append(v, create(t.Elem())))
	case reflect.Array:
		fill(v.Index(0))
	case reflect.Map:
		v.Set(reflect.MakeMap(t))
		v.SetMapIndex(create(t.Key()), create(t.Elem()))
	case reflect.String:
		v.SetString("s")
	case reflect.Bool:
		v.SetBool(true)
	default:
		v.Set(reflect.ValueOf(1).Convert(t))
	}
	return v
}

// Messages contain types of other packages, where renaming a field or reordering
// constants would silently change the protocol.
func TestProtocol_Golden(t *testing.T) {
	f := fixture{T: t}
	got := fmt.Sprintf("version %d\nowner %x\nops %d\nend reasons %d\nreject reasons %d\n", protocol.Version, wire.Secret{1}.Owner(),
		[]wire.Op{wire.OpAttach, wire.OpDetach, wire.OpPropose, wire.OpQuery, wire.OpCancel, wire.OpAdmin},
		[]sm.EndReason{sm.EndReleased, sm.EndCanceled, sm.EndExpired, sm.EndMaxHold, sm.EndClosed, sm.EndAbandoned, sm.EndRevoked},
		[]sm.CommandRejectReason{sm.RejectedLocked, sm.RejectedQueueFull, sm.RejectedInvalid, sm.RejectedVersion, sm.RejectedExhausted, sm.RejectedQuota, sm.RejectedNoSession, sm.RejectedMismatch})
	for _, message := range []any{filled[wire.Hello](), filled[wire.Welcome](), filled[wire.Request](), filled[wire.Response]()} {
		text, err := cbor.Diagnose(marshal(message))
		f.must(err)
		got += fmt.Sprintf("%T %s\n", message, text)
		decoded := reflect.New(reflect.TypeOf(message))
		f.must(wire.Decoder.Unmarshal(marshal(message), decoded.Interface()))
		f.equal("decoded message", decoded.Elem().Interface(), message)
	}
	const path = "testdata/protocol.golden"
	if *update {
		f.must(os.WriteFile(path, []byte(got), 0o644))
	}
	want, err := os.ReadFile(path)
	f.must(err)
	f.equal("protocol", got, string(want))
}

func TestWrapEvents_RoundTrip(t *testing.T) {
	f := fixture{T: t}
	var events []sm.Event
	all := reflect.ValueOf(filled[wire.Event]())
	for i := range all.NumField() {
		events = append(events, all.Field(i).Elem().Interface().(sm.Event))
	}
	wrapped, _ := wire.WrapEvents(events)
	got, err := wire.UnwrapEvents(wrapped)
	f.must(err)
	f.equal("events", got, events)
}

// A page of keys is the largest response.
func TestProtocol_LargestResponseFitsInFrame(t *testing.T) {
	const integers = 10 * 8 // each of at most ten can grow by 8 bytes
	const text = 2*sm.MaxNameBytes + sm.MaxRequestIDBytes + sm.MaxMetadataBytes + 8
	waiter := len(marshal(filled[sm.Waiter]())) + integers + text
	holder := len(marshal(filled[sm.Holder]())) + integers + text + sm.MaxKeyBytes + sm.MaxTraceBytes
	// A key without its holders and waiters is smaller than a holder.
	size := frameBytes + (wire.MaxWaiters+protocol.MaxPageItems)*waiter + (sm.MaxListedHolders+3*protocol.MaxPageItems)*holder
	if size > transport.MaxFrameBytes {
		t.Fatalf("a frame can have %d bytes, want at most %d", size, transport.MaxFrameBytes)
	}
}
