package statemachine

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/token"
)

// CheckCodecs returns an error if the program has registered a MessagePack codec that changes the
// encoding of batches or snapshots.
//
// The library's registry is global, so it applies to Palisade's values too:
//
//  1. A process detaches a lock for ten minutes. The log stores the duration in nanoseconds.
//  2. The next release registers a codec that stores a time.Duration in seconds, and restarts.
//  3. Its replica reads another duration, ends the lock early, and grants the key again.
//
// After CheckCodecs has succeeded, a codec that is registered later does not affect the fields of
// Palisade's structs.
func CheckCodecs() error {
	types := encodedTypes()
	for _, t := range types {
		if !hasStandardCodec(t) {
			return fmt.Errorf("the program has registered a MessagePack codec for %v, which changes Palisade's formats: "+
				"register it for a type of your own; if the cluster has run with this codec, "+
				"release all detached locks first, because its removal changes the formats too", t)
		}
	}
	// The library looks up the codecs of a struct's fields when it first meets the struct, and
	// keeps them.
	for _, t := range types {
		_ = newEncoder(nil).msgpack.EncodeValue(reflect.New(t).Elem())
	}
	return nil
}

// encodedTypes returns the types of all values in batches and snapshots. A type follows those that
// it contains.
func encodedTypes() []reflect.Type {
	var types []reflect.Type
	var add func(reflect.Type)
	add = func(t reflect.Type) {
		switch t.Kind() {
		case reflect.Pointer, reflect.Slice:
			add(t.Elem())
		case reflect.Struct:
			for i := range t.NumField() {
				add(t.Field(i).Type)
			}
		}
		if !slices.Contains(types, t) {
			types = append(types, t)
		}
	}
	byName := func(a, b reflect.Type) int { return strings.Compare(a.Name(), b.Name()) }
	for _, t := range slices.SortedFunc(maps.Keys(commandHeaders), byName) {
		add(t)
	}
	add(reflect.TypeFor[snapshotHeader]())
	add(reflect.TypeFor[Session]())
	add(reflect.TypeFor[requestRecord]())
	return types
}

// hasStandardCodec reports whether the library encodes and decodes a sample of t as it does by
// default. It is true for structs and pointers, whose contents are checked separately.
func hasStandardCodec(t reflect.Type) (ok bool) {
	defer func() { _ = recover() }() // the program's codec may panic for an unexpected value
	sample := reflect.New(t).Elem()
	want := newEncoder(nil)
	if !fillSample(sample, want) {
		return true
	}
	got := newEncoder(nil)
	if got.msgpack.EncodeValue(sample) != nil || !bytes.Equal(got.buf.Bytes(), want.buf.Bytes()) {
		return false
	}
	decoded := reflect.New(t).Elem()
	err := newDecoder(want.buf.Bytes()).msgpack.DecodeValue(decoded)
	return err == nil && reflect.DeepEqual(decoded.Interface(), sample.Interface())
}

// fillSample sets v to a value that is not zero, and writes its default encoding to e with methods
// that ignore the registry. It returns false if v is or contains a struct.
func fillSample(v reflect.Value, e *encoder) bool {
	const number = 0x01020304050607 // a valid token; a smaller type keeps the last bytes
	switch {
	case v.Type() == reflect.TypeFor[token.Token](): // the library uses its MarshalBinary
		v.SetUint(number)
		_ = e.msgpack.EncodeBytes(binary.BigEndian.AppendUint64(nil, number))
	case v.CanInt():
		v.SetInt(number)
		_ = e.msgpack.EncodeInt(v.Int())
	case v.CanUint():
		v.SetUint(number)
		_ = e.msgpack.EncodeUint(v.Uint())
	case v.Kind() == reflect.Bool:
		v.SetBool(true)
		_ = e.msgpack.EncodeBool(true)
	case v.Kind() == reflect.String:
		v.SetString(" Sample\x00\xff ")
		_ = e.msgpack.EncodeString(v.String())
	case v.Kind() == reflect.Slice, v.Kind() == reflect.Array:
		return fillSampleElements(v, e)
	default:
		return false
	}
	return true
}

// fillSampleElements is like fillSample for a slice or an array.
func fillSampleElements(v reflect.Value, e *encoder) bool {
	if v.Kind() == reflect.Slice {
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
	}
	if v.Type().Elem().Kind() == reflect.Uint8 {
		v.Index(0).SetUint(1)
		_ = e.msgpack.EncodeBytes(v.Bytes())
		return true
	}
	_ = e.msgpack.EncodeArrayLen(v.Len())
	for _, element := range v.Seq2() {
		if !fillSample(element, e) {
			return false
		}
	}
	return true
}
