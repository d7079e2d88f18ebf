package partition

import (
	"bytes"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strconv"
	"strings"
)

// MaxCallBytes is the maximum length of the JSON of a call's argument, and of its result.
const MaxCallBytes = 1 << 20

// jsonOptions are part of the wire format.
var jsonOptions = json.JoinOptions(
	jsonv1.FormatDurationAsNano(true),
	jsonv1.OmitEmptyWithLegacySemantics(true), // otherwise a pointer to "" would arrive as nil
	json.FormatNilSliceAsNull(true),
	json.FormatNilMapAsNull(true),
	json.WithMarshalers(json.JoinMarshalers(
		json.MarshalToFunc(refuseOpaqueMessage),
		json.MarshalToFunc(writeExponent),
	)),
)

// checkedOptions also refuse to round an integer. They can halve the speed of decoding.
var checkedOptions = json.JoinOptions(jsonOptions, json.WithUnmarshalers(json.UnmarshalFromFunc(refuseRounding)))

// encode returns the JSON of an argument or a result.
func encode[T any](value T) ([]byte, error) {
	data, err := json.Marshal(&value, jsonOptions)
	if err == nil && len(data) > MaxCallBytes {
		return nil, fmt.Errorf("its JSON has %d bytes, and the limit is %d: split it", len(data), MaxCallBytes)
	}
	return data, err
}

// decode is the inverse of encode. After an error, the value is zero.
func decode[T any](data []byte) (T, error) {
	options := jsonOptions
	if hasLongNumber(data) {
		options = checkedOptions
	}
	var value, zero T
	if err := json.Unmarshal(data, &value, options); err != nil {
		return zero, err
	}
	return value, nil
}

// useDefault, as the result of the following functions, makes package json treat a value as usual.
var useDefault = errors.ErrUnsupported

// refuseOpaqueMessage fails for a protobuf message of the Opaque API, whose fields would all arrive
// as zero. Its generated code marks it with a tag, which a struct that embeds it has too.
func refuseOpaqueMessage(_ *jsontext.Encoder, message interface{ ProtoMessage() }) error {
	switch message.(type) {
	case json.Marshaler, json.MarshalerTo:
		return useDefault
	}
	t := reflect.TypeOf(message).Elem() // package json always passes a pointer
	if t.Kind() != reflect.Struct {
		return useDefault
	}
	state, _ := t.FieldByName("state")
	if !strings.HasPrefix(state.Tag.Get("protogen"), "opaque") {
		return useDefault
	}
	return errors.New("a protobuf message of the Opaque API has no exported fields: send the result of proto.Marshal")
}

const (
	// maxExactInteger is the magnitude up to which a float64 can hold every integer.
	maxExactInteger = 1 << 53
	// maxExactDigits is the length of maxExactInteger in decimal.
	maxExactDigits = 16
)

// hasLongNumber reports whether data has enough digits in a row for an integer that could be
// rounded.
func hasLongNumber(data []byte) bool {
	isOther := func(r rune) bool { return r < '0' || r > '9' }
	for len(data) >= maxExactDigits {
		// Searching backward skips most bytes of a long text.
		lastOther := bytes.LastIndexFunc(data[:maxExactDigits], isOther)
		if lastOther < 0 {
			return true
		}
		isFraction := data[lastOther] == '.'
		data = data[lastOther+1:]
		if isFraction {
			data = bytes.TrimLeft(data, "0123456789")
		}
	}
	return false
}

// refuseRounding fails if an integer is decoded into a nil interface, which makes it a float64, and
// that would change its value. If the interface has a value, package json decodes into the type of
// that. target is a pointer.
func refuseRounding(decoder *jsontext.Decoder, target any) error {
	if decoder.PeekKind() != jsontext.KindNumber {
		return useDefault
	}
	value := reflect.ValueOf(target).Elem()
	if value.Kind() != reflect.Interface || value.NumMethod() > 0 || !value.IsNil() {
		return useDefault
	}
	raw, err := decoder.ReadValue()
	if err != nil {
		return err
	}
	digits := string(raw)
	number, err := strconv.ParseFloat(digits, 64)
	if err != nil {
		return err
	}
	isLargeInteger := math.Abs(number) >= maxExactInteger && !strings.ContainsAny(digits, ".eE")
	if isLargeInteger && digits != exactDigits(number) {
		return errors.New("a large number would be rounded in a value of type any: give it an integer type, or another concrete one")
	}
	value.Set(reflect.ValueOf(number))
	return nil
}

// writeExponent writes a large float64 in an interface with an exponent, if its digits are
// ambiguous. Package json would write only the digits that identify the number, and then zeros.
// refuseRounding would take those for an integer that it must refuse. The exact digits would pass,
// but an int64 would then get another number than the one that the caller sees in its logs. With an
// exponent, a float arrives whole, and an integer type refuses it.
func writeExponent(encoder *jsontext.Encoder, value *any) error {
	const firstWithExponent = 1e21 // in the output of package json
	number, _ := (*value).(float64)
	magnitude := math.Abs(number)
	isLarge := magnitude > maxExactInteger && magnitude < firstWithExponent
	if isLarge && strconv.FormatFloat(number, 'f', -1, 64) != exactDigits(number) {
		return encoder.WriteValue(strconv.AppendFloat(nil, number, 'e', -1, 64))
	}
	return useDefault
}

func exactDigits(integer float64) string { return strconv.FormatFloat(integer, 'f', 0, 64) }
