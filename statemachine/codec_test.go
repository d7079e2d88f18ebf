package statemachine

import (
	"bufio"
	"bytes"
	"encoding/hex"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

var sampleOwner = Owner{0: 0xab, 15: 0xcd}

var sampleLock = DetachedLock{"a", token.Max, Digest{0: 0x12, 15: 0x34}}

var sampleOptions = Options{
	Permits: 2, Capacity: math.MaxUint32, MinHold: MaxMinHold, LockDelay: MaxLockDelay,
	Holding: []LeaseRef{{1, leaseID(2, 3)}, {4, leaseID(300, 70000)}}, Nested: true, Tentative: true,
}

// sampleBatches covers every command and the boundaries of the integer encodings.
// The map keys are part of the golden file names.
func sampleBatches() map[string]Batch {
	return map[string]Batch{
		"empty":  {Session: 1, Owner: sampleOwner, Number: 1, WallTime: 1700000000000000000},
		"zero":   {},
		"nonces": {Session: 1, Owner: sampleOwner, Number: 2, Nonces: []Nonce{math.MaxUint32, 1, 0}, RaiseCounter: 1},
		"raise":  {Session: 1, Owner: sampleOwner, Number: 1, Commands: []Command{Cancel{Seq: 1}}, RaiseCounter: 31e12},
		"control": {Commands: []Command{
			Expire{Session: 300, LastBatch: 9, TTL: 15 * time.Second}, ExpireMaxHold{Lease: leaseID(300, 70000)}, Upgrade{Version: 2},
			OpenSession{Owner: sampleOwner, Process: Process{Node: 2}, MaxSessions: 64},
			OpenSession{Owner: sampleOwner, Process: Process{Client: "app", Instance: "app-0"}, MaxSessions: 4096, MaxBytes: 1 << 20},
			SetCatalog{Version: 300, Data: "{}"},
		}},
		"session": {Session: 7, Owner: sampleOwner, Number: 256, WallTime: -1, Commands: []Command{
			Acquire{Seq: 1, Claims: claims("invoice-export"), TTL: 15 * time.Second},
			Acquire{Seq: 2, Claims: claims("a", "b{c}", "\x00\xff"), Wait: true, TTL: time.Minute, MaxHold: time.Hour,
				RequestID: "r-1", Metadata: "host=app-0", Trace: "00-4bf9", MaxWaiters: 1000},
			Cancel{Seq: 2}, Release{Seq: 1}, CloseSession{},
			Unknown{Code: 99, Version: 1}, Unknown{Code: 1, Version: 2},
		}},
		"session_options": {Session: 7, Owner: sampleOwner, Number: 1, Commands: []Command{
			Acquire{Seq: 1, Claims: []Claim{{"a", Shared}, {"b", Exclusive}}, TTL: time.Second},
			inMode(waitFor(2, "s"), Semaphore, sampleOptions), Release{Seq: 1, Abandoned: true},
			ConfirmUse{Seq: 2}, Drop{MaxCommands},
		}},
		"session_denied": {Session: 7, Owner: sampleOwner, Number: 1, Commands: []Command{
			Deny{1, Denial{Right: RightLock, Claim: MaxClaims - 1}}, Deny{2, Denial{Right: RightTTL, Limit: int64(time.Minute)}},
		}},
		"control_timers": {Commands: []Command{
			AdvanceTimer{Timer{leaseID(300, 70000), token.Max, TimerMinHold}, time.Hour, 3},
			AdvanceTimer{Timer: Timer{Kind: TimerRevoke}}, AdvanceTimer{Timer: Timer{Kind: TimerLockDelay}},
			Revoke{"a", token.Max, Revocation{"node 1", "stuck"}, true}, Resume{Key: "a"},
		}},
		"control_detached": {Commands: []Command{
			Detach{sampleLock, leaseID(300, 70000), sampleOwner, time.Hour}, ExtendDetached{sampleLock, time.Minute}, ReleaseDetached{sampleLock},
		}},
		"borders": {Session: 127, Number: 128, WallTime: math.MinInt64, Commands: []Command{
			Cancel{Seq: 255}, Cancel{Seq: 65535}, Cancel{Seq: 65536}, Cancel{Seq: math.MaxUint32}, Cancel{Seq: math.MaxUint32 + 1}, Cancel{Seq: math.MaxUint64},
			Acquire{TTL: -1, MaxHold: -32}, Acquire{TTL: -33, MaxHold: -128}, Acquire{TTL: -129, MaxHold: -32768},
			Acquire{TTL: -32769, MaxHold: math.MinInt32}, Acquire{TTL: math.MinInt32 - 1, MaxHold: math.MaxInt64},
			Acquire{Claims: []Claim{{Mode: 0}, {Mode: 255, Key: strings.Repeat("k", MaxKeyBytes)}}, Metadata: strings.Repeat("m", 256)},
			Unknown{Code: math.MaxUint64, Version: math.MaxUint64},
		}},
	}
}

func encoded(t testing.TB, b Batch) []byte {
	data, err := AppendBatch(nil, b)
	require.NoError(t, err)
	return data
}

// pack encodes a sequence of values without checking them.
func pack(values ...any) []byte {
	e := newEncoder(nil)
	if err := e.msgpack.EncodeMulti(values...); err != nil {
		panic(err)
	}
	return e.buf.Bytes()
}

func TestBatch_RoundTrip(t *testing.T) {
	for name, b := range sampleBatches() {
		t.Run(name, func(t *testing.T) {
			data := encoded(t, b)
			got, err := DecodeBatch(data)
			require.NoError(t, err)
			require.Equal(t, b, got)
			require.Equal(t, data, encoded(t, got))

			appended, err := AppendBatch([]byte("before"), b)
			require.NoError(t, err)
			require.Equal(t, append([]byte("before"), data...), appended)
		})
	}
	t.Run("does not alias input", func(t *testing.T) {
		data := encoded(t, sampleBatches()["session"])
		got, err := DecodeBatch(data)
		require.NoError(t, err)
		clear(data)
		require.Equal(t, sampleBatches()["session"], got)
	})
}

func TestWithRaiseCounter(t *testing.T) {
	b := sampleBatches()["session"]
	original := slices.Grow(encoded(t, b), 16)
	first := WithRaiseCounter(original, 7)
	WithRaiseCounter(original, 8) // must not share memory with first
	b.RaiseCounter = 7
	require.Equal(t, encoded(t, b), first)
}

func TestAppendBatch_Errors(t *testing.T) {
	one := func(c Command) Batch { return Batch{Commands: []Command{c}} }
	many := Batch{Commands: make([]Command, MaxCommands)}
	for i := range many.Commands {
		many.Commands[i] = Acquire{Metadata: strings.Repeat("m", MaxMetadataBytes)}
	}
	for text, b := range map[string]Batch{
		"command 0: array has 129 elements, limit is 128":                one(Acquire{Claims: make([]Claim, MaxClaims+1)}),
		"encode batch: array has 129 elements":                           {Nonces: make([]Nonce, MaxNonces+1)},
		"4097 commands, limit is 4096":                                   {Commands: make([]Command, MaxCommands+1)},
		"command 0: <nil> is not a command":                              one(nil),
		"command 0: *statemachine.CloseSession is not a command":         one(&CloseSession{}),
		"command 0: unknown command with the known code 1 and version 1": one(Unknown{Code: 1, Version: 1}),
		"command 0: unknown command with the invalid version 0":          one(Unknown{Code: 99}),
		"string has 2097153 bytes, limit is 2097152":                     one(SetCatalog{Data: strings.Repeat("c", MaxCatalogBytes+1)}),
		"limit is 4194304": many,
	} {
		dst := []byte("before")
		got, err := AppendBatch(dst, b)
		require.ErrorContains(t, err, text)
		require.Equal(t, dst, got)
	}
}

func TestDecodeBatch_Errors(t *testing.T) {
	requireMalformed := func(t *testing.T, data []byte, text string) {
		_, err := DecodeBatch(data)
		require.ErrorIs(t, err, ErrMalformed)
		require.ErrorContains(t, err, text)
	}
	good := encoded(t, sampleBatches()["session"])

	t.Run("truncated", func(t *testing.T) {
		for n := range good {
			_, err := DecodeBatch(good[:n])
			require.ErrorIs(t, err, ErrMalformed, "%d of %d bytes", n, len(good))
		}
	})
	t.Run("trailing bytes", func(t *testing.T) {
		requireMalformed(t, append(bytes.Clone(good), 0), "zero must be omitted")
		requireMalformed(t, append(WithRaiseCounter(good, 1), 0), "batch: 1 trailing bytes")
	})
	t.Run("newer format", func(t *testing.T) {
		data := bytes.Clone(good)
		data[0] = batchFormat + 1
		requireMalformed(t, data, "format 2, this binary supports 1")
		_, err := DecodeBatch(data)
		require.ErrorIs(t, err, ErrUnsupportedVersion)
		data[0] = 0
		_, err = DecodeBatch(data)
		require.NotErrorIs(t, err, ErrUnsupportedVersion)
	})
	t.Run("too large", func(t *testing.T) {
		requireMalformed(t, make([]byte, MaxBatchBytes+1), "batch of 4194305 bytes")
	})

	// command returns a batch with one command, whose struct is given as bytes.
	command := func(code, version int, body ...byte) []byte {
		return append(pack(batchFormat, batchHeader{Commands: 1}, code, version), body...)
	}
	const resume, unknown = 14, 99
	const array1, array16, array32, str32, bin16, map1 = 0x91, 0xdc, 0xdd, 0xdb, 0xc5, 0x81
	nested := func(depth int) []byte { return append(bytes.Repeat([]byte{array1}, depth), 0) }
	for name, c := range map[string]struct {
		data []byte
		text string
	}{
		"count exceeds input":  {pack(batchFormat, batchHeader{Commands: MaxCommands}), "command 0: unexpected EOF"},
		"too many commands":    {pack(batchFormat, batchHeader{Commands: MaxCommands + 1}), "4097 commands, limit is 4096"},
		"too many nonces":      {pack(batchFormat, batchHeader{Nonces: make([]Nonce, MaxNonces+1)}), "array has 129 elements"},
		"too many claims":      {command(1, 1, pack(Acquire{Claims: make([]Claim, MaxClaims+1)})...), "array has 129 elements"},
		"array exceeds input":  {command(unknown, 1, array16, 0, 100, 0), "unexpected EOF"},
		"32-bit array":         {command(unknown, 1, array32, 0xff, 0xff, 0xff, 0xff), "unexpected MessagePack code 0xdd"},
		"16-bit byte string":   {command(unknown, 1, bin16, 0, 1, 0), "unexpected MessagePack code 0xc5"},
		"string exceeds input": {command(resume, 1, array1, str32, 0, 1, 0, 0), "unexpected EOF"},
		"string too long":      {command(resume, 1, array1, str32, 0xff, 0xff, 0xff, 0xff), "string has 4294967295 bytes"},
		"too deep":             {command(unknown, 1, nested(maxDepth+1)...), "nested too deeply"},
		"struct as map":        {command(resume, 1, append([]byte{map1}, pack("Key", "k")...)...), "unexpected MessagePack code 0x81"},
		"extra field":          {command(resume, 1, pack([]string{"k", "k"})...), "number of fields"},
		"short Acquire":        {command(1, 1, array1, 1), "struct has 1 fields"},
		"wrong type":           {command(resume, 1, array1, 7), "decoding string"},
		"version zero":         {command(resume, 0, pack(Resume{})...), "command 0: version 0"},
	} {
		t.Run(name, func(t *testing.T) { requireMalformed(t, c.data, c.text) })
	}

	t.Run("unknown struct is skipped", func(t *testing.T) {
		got, err := DecodeBatch(command(unknown, 1, nested(maxDepth)...))
		require.NoError(t, err)
		require.Equal(t, []Command{Unknown{Code: unknown, Version: 1}}, got.Commands)
		got, err = DecodeBatch(command(resume, int(CurrentVersion)+1, array1, 7))
		require.NoError(t, err)
		require.Equal(t, []Command{Unknown{Code: resume, Version: CurrentVersion + 1}}, got.Commands)
	})
}

// If checkValue misjudged the size of one value, it would check the following ones at other offsets
// than those at which the library reads them.
func TestCheckValue_EndsWhereValueEnds(t *testing.T) {
	values := []any{nil, false, true, []byte{}, make([]byte, math.MaxUint8)}
	for _, n := range []int64{0, math.MaxInt8, math.MaxUint8, math.MaxUint16, math.MaxUint32, math.MaxInt64} {
		values = append(values, n, -n)
	}
	const maxFixedString, maxFixedArray = 31, 15
	for _, length := range []int{0, 1, maxFixedString, maxFixedString + 1, math.MaxUint8 + 1, math.MaxUint16 + 1, maxStringBytes} {
		values = append(values, strings.Repeat("s", length))
	}
	for _, length := range []int{0, 1, maxFixedArray, maxFixedArray + 1, maxArrayLen} {
		values = append(values, slices.Repeat([]string{"key"}, length))
	}
	for _, value := range values {
		data := pack(value)
		form := fmt.Sprintf("%T of %d bytes with the code %#x", value, len(data), data[0])
		const next = "next"
		rest, err := checkValue(append(data, next...), 0)
		require.NoError(t, err, form)
		require.Len(t, rest, len(next), form)
		_, err = checkValue(data[:len(data)-1], 0)
		require.ErrorIs(t, err, io.ErrUnexpectedEOF, form)
	}
}

// AppendBatch leaves an Acquire to the library, so TestBatch_RoundTrip covers that.
func TestFields_MatchStructEncoding(t *testing.T) {
	header := testutil.Filled[batchHeader]()
	for _, v := range []any{&header, &batchHeader{}, testutil.Filled[Acquire](), Acquire{}, testutil.Filled[Release](), Release{}} {
		e := newEncoder(nil)
		require.NoError(t, e.msgpack.Encode(v))
		byFields := newEncoder(nil)
		byFields.encode(v)
		require.Equal(t, e.buf.Bytes(), byFields.buf.Bytes(), "%#v", v)
	}

	type plainRecord requestRecord // has no EncodeMsgpack
	m := sampleMachine(t)
	requests := m.sortedDelays()
	for _, s := range m.sessions {
		requests = slices.AppendSeq(requests, s.all())
	}
	for _, r := range requests {
		var rec, decoded requestRecord
		rec.set(r)
		data := pack(plainRecord(rec))
		require.Equal(t, data, pack(&rec))
		require.NoError(t, newDecoder(data).decode(&decoded))
		require.Equal(t, rec, decoded)
	}
}

// Without a sample, no golden file would notice a change to the struct of a command.
func TestSampleBatches_HaveAllCommands(t *testing.T) {
	missing := maps.Clone(commandHeaders)
	require.Len(t, missing, len(commandTypes), "a command has two codes")
	for _, b := range sampleBatches() {
		for _, c := range b.Commands {
			delete(missing, reflect.TypeOf(c))
		}
	}
	require.Empty(t, missing)
}

func TestDecodeBatch_BoundsAllocation(t *testing.T) {
	acquire := pack(batchFormat, batchHeader{Commands: 1}, 1, 1)
	fields := pack(Acquire{})[:3] // the header of the array
	for name, data := range map[string][]byte{
		"absent commands": pack(batchFormat, batchHeader{Commands: MaxCommands}),
		"absent claims":   slices.Concat(acquire, fields, pack(1), []byte{0xdc, 0xff, 0xff}),
		"absent key":      slices.Concat(acquire, fields, pack(1), []byte{0x91, 0x92, 0xdb, 0, 0x10, 0, 0}),
	} {
		const runs = 1000
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		for range runs {
			_, _ = DecodeBatch(data)
		}
		runtime.ReadMemStats(&after)
		require.Less(t, (after.TotalAlloc-before.TotalAlloc)/runs, uint64(4096), name)
	}
}

// golden returns the path of a golden file for format 1.
func golden(name string) string { return filepath.Join("testdata", "golden", "v1", name) }

// requireGolden compares text with the named golden file.
func requireGolden(t *testing.T, name, text string) {
	t.Helper()
	testutil.Golden(t, filepath.Join("v1", name), text)
}

func TestGolden_Batches(t *testing.T) {
	for name, b := range sampleBatches() {
		t.Run(name, func(t *testing.T) {
			requireGolden(t, "batch_"+name+".hex", hex.Dump(encoded(t, b)))
			got, err := DecodeBatch(readDump(t, golden("batch_"+name+".hex")))
			require.NoError(t, err)
			require.Equal(t, b, got)
		})
	}
}

func TestGolden_Snapshot(t *testing.T) {
	m := sampleMachine(t)
	requireGolden(t, "snapshot.hex", hex.Dump(m.Snapshot()))
	requireGolden(t, "snapshot.txt", dump(t, m))

	loaded, err := Load(Bootstrap{Group: 7}, m.Snapshot())
	require.NoError(t, err)
	require.Equal(t, dump(t, m), dump(t, loaded))
	require.Equal(t, m.Snapshot(), loaded.Snapshot())
}

// sampleMachine returns a machine that uses every field of a snapshot.
func sampleMachine(t testing.TB) *Machine {
	m := New(Bootstrap{Group: 7})
	open := func(index Index, c OpenSession) {
		c.MaxSessions = 8
		m.Apply(index, Batch{Commands: []Command{c}})
	}
	open(1, OpenSession{Owner: sampleOwner, Process: Process{Node: 1}})
	open(2, OpenSession{Owner: owner(2), Process: Process{Client: "app", Instance: "app-0"}, MaxBytes: 1 << 20})
	open(3, OpenSession{Owner: owner(3), Process: Process{Node: 1}})
	open(300, OpenSession{Owner: owner(4), Process: Process{Node: 70000}})
	for i, b := range []Batch{
		{Session: 1, Owner: sampleOwner, Number: 1, WallTime: 1700000000000000000, Commands: []Command{
			Acquire{Seq: 1, Claims: claims("a", "b"), TTL: 15 * time.Second, MaxHold: time.Hour, RequestID: "r-1", Metadata: "job", Trace: "00-4bf9"},
		}},
		{Session: 2, Owner: owner(2), Number: 200, WallTime: -5, Commands: []Command{
			Acquire{Seq: 1, Claims: claims("b"), TTL: 1, Wait: true, RequestID: "r-2"},
			Acquire{Seq: 2, Claims: claims("\x00\xff", "{c}"), TTL: time.Minute},
		}},
		{Session: 300, Owner: owner(4), Number: 70000, Commands: []Command{
			Acquire{Seq: 1 << 40, Claims: claims("a", "z"), TTL: 15 * time.Second, Wait: true, MaxHold: 1},
		}},
		{Commands: []Command{SetCatalog{Version: 300, Data: "{}"}}},
	} {
		require.Empty(t, only[CommandRejected](m.Apply(Index(1000*(i+1)), b)))
	}
	m.sessions[300].Closed = true // as if it had more requests than CloseSession can end

	g := &group{t, m}
	g.send(2, inMode(acquire(3, "s"), Semaphore, sampleOptions), Release{Seq: 3, Abandoned: true})
	g.send(3, inMode(acquire(1, "s"), Semaphore, sampleOptions),
		inMode(acquire(2, "r"), Shared, Options{}), inMode(acquire(3, "r"), Shared, Options{}), waitFor(4, "r"))
	g.control(Revoke{"r", token.Token(7), Revocation{"node 1", "stuck"}, false}, Revoke{Key: "r", Token: token.Token(9)})
	require.NoError(t, m.Check())
	g.send(3, acquire(9, "d"))
	holder, _ := m.Holder("d")
	lock := DetachedLock{"d", holder.Token, sampleLock.Digest}
	g.control(Detach{lock, holder.Lease, owner(3), time.Hour})
	g.send(3, Release{Seq: 9, Abandoned: true})
	g.control(ExtendDetached{lock, time.Minute})
	return m
}

// readDump reads the bytes of a hex.Dump.
func readDump(t *testing.T, path string) []byte {
	var data []byte
	for _, line := range lines(t, path) {
		middle, _, _ := strings.Cut(line[8:], "|")
		b, err := hex.DecodeString(strings.ReplaceAll(middle, " ", ""))
		require.NoError(t, err)
		data = append(data, b...)
	}
	return data
}

func lines(t *testing.T, path string) []string {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	var lines []string
	s := bufio.NewScanner(bytes.NewReader(text))
	for s.Scan() {
		lines = append(lines, s.Text())
	}
	return lines
}
