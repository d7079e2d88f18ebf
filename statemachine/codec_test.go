package statemachine

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"math"
	"os"
	"path/filepath"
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

var sampleLock = DetachedLock{"a", 1 << 53, Digest{0: 0x12, 15: 0x34}}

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
			inMode(waitFor(3, "c"), Exclusive, Options{Tokens: 16}), ConfirmUse{Seq: 3},
		}},
		"session_denied": {Session: 7, Owner: sampleOwner, Number: 1, Commands: []Command{
			Deny{1, Denial{Right: RightLock, Claim: MaxClaims - 1}}, Deny{2, Denial{Right: RightTTL, Limit: int64(time.Minute)}},
		}},
		"control_timers": {Commands: []Command{
			AdvanceTimer{Timer{leaseID(300, 70000), 1 << 53, TimerMinHold}, time.Hour, 3},
			AdvanceTimer{Timer: Timer{Kind: TimerRevoke}}, AdvanceTimer{Timer: Timer{Kind: TimerLockDelay}},
			Revoke{"a", 1 << 53, Revocation{"node 1", "stuck"}, true},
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
	t.Run("empty slices become nil", func(t *testing.T) {
		got, err := DecodeBatch(encoded(t, Batch{Commands: []Command{Acquire{Claims: []Claim{}}}}))
		require.NoError(t, err)
		require.Equal(t, Batch{Commands: []Command{Acquire{}}}, got)
		got, err = DecodeBatch(encoded(t, Batch{Commands: []Command{}}))
		require.NoError(t, err)
		require.Equal(t, Batch{}, got)
	})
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
		"command 0: statemachine: key has 513 bytes, limit is 512":        one(Acquire{Claims: claims(strings.Repeat("k", MaxKeyBytes+1))}),
		"command 0: statemachine: metadata has 1025 bytes, limit is 1024": one(Acquire{Metadata: strings.Repeat("m", MaxMetadataBytes+1)}),
		"command 0: statemachine: trace has 129 bytes, limit is 128":      one(Acquire{Trace: strings.Repeat("t", MaxTraceBytes+1)}),
		"command 0: statemachine: request id has 129 bytes, limit is 128": one(Acquire{RequestID: strings.Repeat("r", MaxRequestIDBytes+1)}),
		"command 0: statemachine: 129 claims, limit is 128":               one(Acquire{Claims: make([]Claim, MaxClaims+1)}),
		"statemachine: 4097 commands, limit is 4096":                      {Commands: make([]Command, MaxCommands+1)},
		"command 0: <nil> is not a command":                               one(nil),
		"command 0: *statemachine.CloseSession is not a command":          one(&CloseSession{}),
		"command 0: unknown command with the known code 1 and version 1":  one(Unknown{Code: 1, Version: 1}),
		"command 0: unknown command with the known code 99 and version 0": one(Unknown{Code: 99}),
		"catalog has 2097153 bytes, limit is 2097152":                     one(SetCatalog{Data: strings.Repeat("c", MaxCatalogBytes+1)}),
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
		requireMalformed(t, data, "batch format 2, this binary supports 1")
		_, err := DecodeBatch(data)
		require.ErrorIs(t, err, ErrUnsupportedVersion)
		data[0] = 0
		_, err = DecodeBatch(data)
		require.NotErrorIs(t, err, ErrUnsupportedVersion)
	})
	t.Run("too large", func(t *testing.T) {
		requireMalformed(t, make([]byte, MaxBatchBytes+1), "batch of 4194305 bytes")
	})

	head := encoded(t, Batch{Session: 1, Number: 1})
	head = head[:len(head)-2] // strip the counts of commands and nonces
	with := func(tail ...byte) []byte { return append(bytes.Clone(head), tail...) }
	command := func(code, version byte, body ...byte) []byte {
		return slices.Concat(head, []byte{1, code, version, byte(len(body))}, body, []byte{0})
	}
	for name, c := range map[string]struct {
		data []byte
		text string
	}{
		"count exceeds input":   {binary.AppendUvarint(with(), 4096), "commands: 4096 in 0 bytes"},
		"too many commands":     {binary.AppendUvarint(with(), 4097), "commands: 4097, limit is 4096"},
		"64-bit count":          {binary.AppendUvarint(with(), math.MaxUint64), "limit is 4096"},
		"integer overflow":      {with(bytes.Repeat([]byte{0xff}, 11)...), "commands: exceeds 64 bits"},
		"overlong integer":      {with(0x80, 0, 0), "commands: not in its shortest form"},
		"overlong signed":       {command(codeExpire, 1, 1, 1, 0x81, 0), "TTL: not in its shortest form"},
		"body exceeds input":    {with(1, codeRelease, 1, 100), "command body: 100 in 0 bytes"},
		"long body":             {command(codeCancel, 1, 5, 6), "command body: 1 trailing bytes"},
		"short body":            {command(codeCancel, 1), "seq: unexpected end of input"},
		"integer overruns body": {with(1, codeCancel, 1, 1, 0x80, 1), "seq: unexpected end of input"},
		"string overruns body":  {with(1, codeResume, 1, 1, 3, 'a', 'b', 'c'), "key: 3 in 0 bytes"},
		"unexpected body":       {command(codeCloseSession, 1, 0), "command body: 1 trailing bytes"},
		"version zero":          {command(codeCloseSession, 0), "command version 0"},
		"client name too long":  {command(codeOpenSession, 1, slices.Concat([]byte{16}, sampleOwner[:], []byte{0, 0x81, 1})...), "client: 129, limit is 128"},
		"invalid bool":          {command(codeAcquire, 1, 1, 2), "wait: 2, limit is 1"},
		"request ID too long":   {command(codeAcquire, 1, 1, 0, 1, 0, 0x81, 1), "request id: 129, limit is 128"},
		"claims exceed input":   {command(codeAcquire, 1, 1, 0, 1, 0, 0, 0, 0, 0, 2, 1, 0), "claims: 2 in 2 bytes"},
		"too many claims":       {command(codeAcquire, 1, 1, 0, 1, 0, 0, 0, 0, 0, 0x81, 1), "claims: 129, limit is 128"},
		"mode overflow":         {command(codeAcquire, 1, 1, 0, 1, 0, 0, 0, 0, 0, 1, 0x80, 2, 0), "mode: 256"},
		"nonces exceed input":   {with(0, 1, 0, 0, 0), "nonces: 1 in 3 bytes"},
		"short owner":           {[]byte{batchFormat, 1, 1, 0, 1, 0, 0, 0}, "owner: 1 bytes, expected 16"},
		"extra command":         {append(command(codeCloseSession, 1), codeCloseSession, 1, 0), "batch: 2 trailing bytes"},
		"truncated unknown":     {with(1, 99, 1, 100, 0), "command body: 100 in 1 bytes"},
	} {
		t.Run(name, func(t *testing.T) { requireMalformed(t, c.data, c.text) })
	}

	t.Run("unknown body is skipped", func(t *testing.T) {
		got, err := DecodeBatch(command(99, 1, 0xff, 0xfe, 0xc1))
		require.NoError(t, err)
		require.Equal(t, []Command{Unknown{Code: 99, Version: 1}}, got.Commands)
		got, err = DecodeBatch(command(codeRelease, byte(CurrentVersion)+1, 0xc1, 0xc1))
		require.NoError(t, err)
		require.Equal(t, []Command{Unknown{Code: codeRelease, Version: CurrentVersion + 1}}, got.Commands)
	})
}

// A new command must be added to headerOf, the encoder and the decoder.
func TestBatch_AllCommandsHaveCodes(t *testing.T) {
	seen := make(map[commandHeader]bool)
	for _, c := range []Command{
		Acquire{}, Cancel{}, Release{}, CloseSession{}, Expire{}, ExpireMaxHold{}, OpenSession{}, Upgrade{}, SetCatalog{},
		AdvanceTimer{}, Revoke{}, ConfirmUse{}, Deny{}, Resume{}, Detach{}, ExtendDetached{}, ReleaseDetached{},
	} {
		f, ok := headerOf(c)
		require.True(t, ok, "%T", c)
		require.True(t, decodable(f), "%T", c)
		require.False(t, seen[f], "%T has the code of another command", c)
		seen[f] = true
		got, err := DecodeBatch(encoded(t, Batch{Commands: []Command{c}}))
		require.NoError(t, err)
		require.Equal(t, []Command{c}, got.Commands)
	}
	for code := range uint64(20) {
		for version := range CurrentVersion + 2 {
			f := commandHeader{code, version}
			require.Equal(t, seen[f], decodable(f), "%+v", f)
		}
	}
}

func TestDecodeBatch_BoundsAllocation(t *testing.T) {
	data := encoded(t, Batch{})
	data = binary.AppendUvarint(data[:len(data)-2], MaxCommands) // declares 4096 commands but contains none
	const runs = 1000
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range runs {
		_, _ = DecodeBatch(data)
	}
	runtime.ReadMemStats(&after)
	require.Less(t, (after.TotalAlloc-before.TotalAlloc)/runs, uint64(4096))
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

// sampleMachine returns a machine that uses every record kind and field.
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
