package partition

import (
	"database/sql/driver"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

// transfer returns value as it arrives in a variable of type T.
func transfer[T, Sent any](value Sent) (arrived T, _ error) {
	data, err := encode(value)
	if err != nil {
		return arrived, err
	}
	return decode[T](data)
}

func requireWhole[T any](t *testing.T, value T) {
	t.Helper()
	arrived, err := transfer[T](value)
	require.NoError(t, err)
	require.Equal(t, value, arrived)
}

func TestEncoding_KeepsPointersToEmptyValues(t *testing.T) {
	type options struct {
		Limit int `json:",omitempty"`
	}
	type patch struct {
		Name    *string         `json:",omitempty"`
		Tags    *[]string       `json:",omitempty"`
		Labels  *map[string]int `json:",omitempty"`
		Options *options        `json:",omitempty"`
		Value   any             `json:",omitempty"`
	}
	requireWhole(t, patch{})
	requireWhole(t, patch{Name: new(""), Tags: &[]string{}, Labels: &map[string]int{}, Options: &options{}, Value: ""})
}

func TestEncoding_RefusesRoundedIntegers(t *testing.T) {
	const advice = "give it an integer type"
	// The shortest text of the nearest float64 has the same digits as this integer.
	const microsecond = int64(1_700_000_000_123_457_000)
	for _, value := range []any{
		int64(1<<53 + 1), int64(-1<<53 - 1), uint64(math.MaxUint64), microsecond, time.Duration(math.MaxInt64),
		[]int64{1<<53 + 1}, map[string]any{"id": microsecond}, struct{ ID int64 }{microsecond}, []any{"123456789 €€€€€€", math.Pi, int64(1<<53 + 1)},
	} {
		_, err := transfer[any](value)
		require.ErrorContains(t, err, advice, "%T %[1]v", value)
		_, err = transfer[driver.Value](value)
		require.ErrorContains(t, err, advice, "%T %[1]v in a named interface", value)
	}

	for _, value := range []int64{0, -7, 1 << 53, 1 << 62} {
		arrived, err := transfer[any](value)
		require.NoError(t, err)
		require.Equal(t, value, int64(arrived.(float64)))
	}
	requireWhole(t, []any{0.1, float64(microsecond), -float64(microsecond), 1e21, math.MaxFloat64, "9007199254740993", true, nil})
	typed, err := transfer[struct{ ID int64 }](map[string]any{"ID": microsecond})
	require.NoError(t, err)
	require.Equal(t, microsecond, typed.ID)
}

func TestEncoding_LargeFloatArrivesAsNoOtherInteger(t *testing.T) {
	type record struct{ ID int64 }
	// The shortest digits of each of these, followed by zeros, are not its exact value.
	for _, value := range []float64{1_800_000_000_001_000_000, -1_800_000_000_001_000_000, 1 << 62} {
		_, err := transfer[record](map[string]any{"ID": value})
		require.Error(t, err, "%v", value)
		requireWhole(t, map[string]any{"ID": value})
	}
	for _, value := range []int64{1 << 53, 1<<53 + 2, -1e18} {
		arrived, err := transfer[record](map[string]any{"ID": float64(value)})
		require.NoError(t, err)
		require.Equal(t, value, arrived.ID)
	}
}

// An amount decodes itself through an interface that holds a pointer.
type amount int

func (a *amount) UnmarshalJSONFrom(decoder *jsontext.Decoder) error {
	var target any = (*int)(a)
	return json.UnmarshalDecode(decoder, &target)
}

func TestEncoding_DecodesIntoPointerInInterface(t *testing.T) {
	type payment struct {
		Card  string
		Cents amount
	}
	requireWhole(t, payment{Card: "4111111111111111", Cents: 500})
	requireWhole(t, payment{Cents: 1<<53 + 1})
}

// These types have the form that protoc-gen-go gives a message.
type (
	opaqueMessage struct {
		state    struct{} `protogen:"opaque.v1"`
		hidden   int
		Presence [1]uint32
	}
	openMessage struct {
		state struct{} `protogen:"open.v1"`
		Cents int
	}
	// A selfEncodedMessage is opaque, but has methods that encode it.
	selfEncodedMessage struct{ opaqueMessage }
)

func (*opaqueMessage) ProtoMessage() {}

func (*openMessage) ProtoMessage() {}

func (m *selfEncodedMessage) MarshalJSON() ([]byte, error) { return fmt.Append(nil, m.hidden), nil }

func (m *selfEncodedMessage) UnmarshalJSON(data []byte) error {
	_, err := fmt.Sscan(string(data), &m.hidden)
	return err
}

func TestEncoding_RefusesOpaqueMessages(t *testing.T) {
	message := &opaqueMessage{state: struct{}{}, hidden: 7}
	for _, value := range []any{
		message, *message, []*opaqueMessage{message}, struct{ Field *opaqueMessage }{message}, struct{ *opaqueMessage }{message},
	} {
		_, err := encode(value)
		require.ErrorContains(t, err, "send the result of proto.Marshal", "%T", value)
	}
	requireWhole(t, &openMessage{state: struct{}{}, Cents: 7})
	requireWhole(t, &selfEncodedMessage{*message})
}

// A caller recognizes these errors by their texts, also if the owner runs another release.
func TestTokenErrors_Golden(t *testing.T) {
	var texts strings.Builder
	for _, err := range tokenErrors {
		fmt.Fprintln(&texts, err)
	}
	testutil.Golden(t, "errors-v1.txt", texts.String())
}
