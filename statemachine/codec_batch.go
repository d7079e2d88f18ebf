package statemachine

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
)

// An encoded batch is a sequence of these values, which codec.go describes:
//
//	batchFormat
//	a batchHeader
//	for each command: its code, its version, and its struct
//	RaiseCounter, unless it is zero

// batchFormat is the first byte of an encoded batch. A replica skips an entry that it cannot
// decode, so an old binary that met a new format would diverge from the others. A new format
// may therefore be used only after an Upgrade, which all members support.
const batchFormat = 1

// batchHeader holds the fields of a Batch that precede its commands.
type batchHeader struct {
	Session  SessionID
	Owner    Owner
	Number   BatchNumber
	Nonces   []Nonce
	WallTime int64
	Commands uint64 // how many follow
}

// commandHeader identifies a command's encoding by its code and the machine
// version that introduced it.
type commandHeader struct {
	code  uint64
	since Version
}

// firstVersion is the machine version that introduced all of the present commands.
const firstVersion Version = 1

// commandTypes lists the commands that this binary can decode. The codes are part of the log
// format. Do not renumber them.
var commandTypes = map[commandHeader]reflect.Type{
	{1, firstVersion}:  reflect.TypeFor[Acquire](),
	{2, firstVersion}:  reflect.TypeFor[Cancel](),
	{3, firstVersion}:  reflect.TypeFor[Release](),
	{4, firstVersion}:  reflect.TypeFor[CloseSession](),
	{5, firstVersion}:  reflect.TypeFor[Expire](),
	{6, firstVersion}:  reflect.TypeFor[ExpireMaxHold](),
	{7, firstVersion}:  reflect.TypeFor[OpenSession](),
	{8, firstVersion}:  reflect.TypeFor[Upgrade](),
	{9, firstVersion}:  reflect.TypeFor[SetCatalog](),
	{10, firstVersion}: reflect.TypeFor[AdvanceTimer](),
	{11, firstVersion}: reflect.TypeFor[Revoke](),
	{12, firstVersion}: reflect.TypeFor[ConfirmUse](),
	{13, firstVersion}: reflect.TypeFor[Deny](),
	{14, firstVersion}: reflect.TypeFor[Resume](),
	{15, firstVersion}: reflect.TypeFor[Detach](),
	{16, firstVersion}: reflect.TypeFor[ExtendDetached](),
	{17, firstVersion}: reflect.TypeFor[ReleaseDetached](),
	{18, firstVersion}: reflect.TypeFor[Drop](),
}

// commandHeaders is the inverse of commandTypes.
var commandHeaders = func() map[reflect.Type]commandHeader {
	headers := make(map[reflect.Type]commandHeader)
	for header, t := range commandTypes {
		headers[t] = header
	}
	return headers
}()

// headerOf returns the header of c. It returns false for Unknown, nil and
// pointers.
func headerOf(c Command) (commandHeader, bool) {
	header, ok := commandHeaders[reflect.TypeOf(c)]
	return header, ok
}

// AppendBatch appends the encoding of b to dst. Equal batches have equal encodings. It returns dst
// and an error if [DecodeBatch] would refuse the result, or if b contains a command that cannot be
// encoded. All other validation, such as that of a key's length, is left to [Machine.Apply].
func AppendBatch(dst []byte, b Batch) ([]byte, error) {
	if len(b.Commands) > MaxCommands {
		return dst, fmt.Errorf("statemachine: encode batch: %d commands, limit is %d", len(b.Commands), MaxCommands)
	}
	e := newEncoder(dst)
	e.encode(batchFormat)
	e.encode(&batchHeader{Session: b.Session, Owner: b.Owner, Number: b.Number, Nonces: b.Nonces, WallTime: b.WallTime, Commands: uint64(len(b.Commands))})
	if e.err != nil {
		return dst, fmt.Errorf("statemachine: encode batch: %w", e.err)
	}
	for i, c := range b.Commands {
		if err := e.command(c); err != nil {
			return dst, fmt.Errorf("statemachine: encode batch: command %d: %w", i, err)
		}
	}
	if b.RaiseCounter != 0 {
		e.encode(b.RaiseCounter)
	}
	if size := e.buf.Len() - len(dst); size > MaxBatchBytes {
		return dst, fmt.Errorf("statemachine: encode batch: %d bytes, limit is %d", size, MaxBatchBytes)
	}
	return e.buf.Bytes(), nil
}

// command appends c. Unknown has nil in place of its struct, because decoding discards that.
func (e *encoder) command(c Command) error {
	header, ok := headerOf(c)
	if u, unknown := c.(Unknown); unknown {
		header = commandHeader{code: u.Code, since: u.Version}
		c = nil
		if header.since < firstVersion {
			return fmt.Errorf("unknown command with the invalid version %d", u.Version)
		}
		if commandTypes[header] != nil {
			return fmt.Errorf("unknown command with the known code %d and version %d", u.Code, u.Version)
		}
	} else if !ok {
		return fmt.Errorf("%T is not a command", c)
	}
	e.encode(header.code)
	e.encode(uint64(header.since))
	e.encode(c)
	return e.err
}

// WithRaiseCounter returns a copy of an encoded batch with its RaiseCounter set to counter. The
// batch must not have one yet, and counter must not be zero. It does not decode the batch.
func WithRaiseCounter(batch []byte, counter uint64) []byte {
	const maxCounterBytes = 9 // a type byte and a uint64
	extended := make([]byte, 0, len(batch)+maxCounterBytes)
	e := newEncoder(append(extended, batch...))
	e.encode(counter)
	return e.buf.Bytes()
}

// DecodeBatch decodes a batch encoded by [AppendBatch]. Unrecognized commands
// decode as [Unknown]. The result does not alias data.
//
// It is safe on untrusted input: it checks each length before allocating. It also accepts some
// forms that AppendBatch never writes, such as nil for a struct. A caller that must exclude those
// encodes the result again and compares.
//
// Every error wraps [ErrMalformed]. The error for a newer format also wraps
// [ErrUnsupportedVersion].
func DecodeBatch(data []byte) (Batch, error) {
	if len(data) > MaxBatchBytes {
		return Batch{}, fmt.Errorf("%w: batch of %d bytes, limit is %d", ErrMalformed, len(data), MaxBatchBytes)
	}
	b, err := newDecoder(data).batch()
	if err != nil {
		return Batch{}, fmt.Errorf("%w: batch: %w", ErrMalformed, err)
	}
	return b, nil
}

func (d *decoder) batch() (_ Batch, err error) {
	defer catchDecoderPanic(&err)
	switch format, err := d.uint(); {
	case err != nil:
		return Batch{}, err
	case format > batchFormat:
		return Batch{}, fmt.Errorf("%w: format %d, this binary supports %d", ErrUnsupportedVersion, format, batchFormat)
	case format != batchFormat:
		return Batch{}, fmt.Errorf("format %d, expected %d", format, batchFormat)
	}
	r := d.fields()
	h := r.batchHeader()
	if r.err != nil {
		return Batch{}, r.err
	}
	if h.Commands > MaxCommands {
		return Batch{}, fmt.Errorf("%d commands, limit is %d", h.Commands, MaxCommands)
	}
	b := Batch{Session: h.Session, Owner: h.Owner, Number: h.Number, Nonces: h.Nonces, WallTime: h.WallTime}
	b.Commands = slices.Grow(b.Commands, min(int(h.Commands), d.unread.Len()))
	for i := range h.Commands {
		c, err := d.command()
		if err != nil {
			return Batch{}, fmt.Errorf("command %d: %w", i, err)
		}
		b.Commands = append(b.Commands, c)
	}
	if d.more() {
		counter, err := d.uint()
		if err != nil {
			return Batch{}, err
		}
		// A member would take such a batch for one without a counter, and append its own. Every
		// replica would then find two, and skip the entry.
		if counter == 0 {
			return Batch{}, errors.New("a RaiseCounter of zero must be omitted")
		}
		b.RaiseCounter = counter
	}
	return b, d.end()
}

// command reads one command. It skips the struct if the header is unrecognized.
func (d *decoder) command() (Command, error) {
	code, err := d.uint()
	if err != nil {
		return nil, err
	}
	version, err := d.uint()
	if err != nil {
		return nil, err
	}
	header := commandHeader{code: code, since: Version(version)}
	if header.since < firstVersion {
		return nil, fmt.Errorf("version %d", header.since)
	}
	t := commandTypes[header]
	switch t {
	case nil:
		return Unknown{Code: header.code, Version: header.since}, d.decode(nil)
	case reflect.TypeFor[Acquire]():
		r := d.fields()
		c := r.acquire()
		return c, r.err
	case reflect.TypeFor[Release]():
		r := d.fields()
		c := r.release()
		return c, r.err
	}
	c := reflect.New(t)
	if err := d.decode(c.Interface()); err != nil {
		return nil, err
	}
	return c.Elem().Interface().(Command), nil
}
