package transport_test

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"io"
	"runtime"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

func TestFrame_Golden(t *testing.T) {
	// These bytes define the wire format and must not change.
	for text, golden := range map[string]string{
		"":         "00000000" + "48674bc7",
		"hello":    "00000005" + "3923f9b4" + "68656c6c6f",
		"\x00\xff": "00000002" + "b5387dd6" + "00ff",
	} {
		require.Equal(t, golden, hex.EncodeToString(transport.AppendFrame(nil, []byte(text))), "%q", text)
		wire, err := hex.DecodeString(golden)
		require.NoError(t, err)
		frame, err := transport.ReadFrame(bytes.NewReader(wire), transport.MaxFrameBytes)
		require.NoError(t, err)
		require.Equal(t, text, string(frame))
	}
}

func TestFrameReader(t *testing.T) {
	long := bytes.Repeat([]byte("palisade"), 100_000)
	wire := transport.AppendFrame(nil, []byte("one"))
	wire = transport.AppendFrame(wire, nil)
	wire = transport.AppendFrame(wire, long)
	t.Run("consecutive frames", func(t *testing.T) {
		frames, err := transport.ReadFrames(wire, transport.MaxFrameBytes)
		require.Equal(t, io.EOF, err)
		require.Equal(t, [][]byte{[]byte("one"), {}, long}, frames)
	})
	t.Run("short reads", func(t *testing.T) {
		for name, slow := range map[string]func(io.Reader) io.Reader{
			"one by one": iotest.OneByteReader, "in halves": iotest.HalfReader, "with the error": iotest.DataErrReader,
		} {
			frame, err := transport.ReadFrame(slow(bytes.NewReader(transport.AppendFrame(nil, long))), transport.MaxFrameBytes)
			require.NoError(t, err, name)
			require.True(t, bytes.Equal(long, frame), name)
		}
	})
	t.Run("truncated", func(t *testing.T) {
		short := transport.AppendFrame(nil, []byte("hello"))
		for length := 1; length < len(short); length++ {
			_, err := transport.ReadFrame(bytes.NewReader(short[:length]), transport.MaxFrameBytes)
			require.Equal(t, io.ErrUnexpectedEOF, err, "%d bytes", length)
		}
	})
	t.Run("bit flips", func(t *testing.T) {
		short := transport.AppendFrame(nil, []byte("hello"))
		for bit := range len(short) * 8 {
			changed := bytes.Clone(short)
			changed[bit/8] ^= 1 << (bit % 8)
			frame, err := transport.ReadFrame(bytes.NewReader(changed), transport.MaxFrameBytes)
			require.Error(t, err, "bit %d: %q", bit, frame)
		}
	})
	t.Run("size limit", func(t *testing.T) {
		_, err := transport.ReadFrame(bytes.NewReader(transport.AppendFrame(nil, make([]byte, 101))), 100)
		require.ErrorIs(t, err, transport.ErrFrame)
		require.ErrorContains(t, err, "size 101 exceeds limit 100")
		_, err = transport.ReadFrame(bytes.NewReader(bytes.Repeat([]byte{0xff}, 8)), transport.MaxFrameBytes)
		require.ErrorContains(t, err, "size 4294967295")
	})
	t.Run("forged length does not allocate", func(t *testing.T) {
		header := binary.BigEndian.AppendUint32(nil, transport.MaxFrameBytes)
		arrived := append(header, make([]byte, 4+100_000)...)
		bytes := allocated(func() {
			_, err := transport.ReadFrame(bytes.NewReader(arrived), transport.MaxFrameBytes)
			require.Equal(t, io.ErrUnexpectedEOF, err)
		})
		require.Less(t, bytes, uint64(5*len(arrived)))
	})
	t.Run("exact capacity", func(t *testing.T) {
		frame, err := transport.ReadFrame(bytes.NewReader(transport.AppendFrame(nil, long)), transport.MaxFrameBytes)
		require.NoError(t, err)
		require.Equal(t, len(long), cap(frame))
	})
}

// allocated returns the bytes allocated by all goroutines while f runs.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

func FuzzFrame(f *testing.F) {
	f.Add(transport.AppendFrame(transport.AppendFrame(nil, []byte("hello")), nil))
	f.Add([]byte{0x04, 0, 0, 0, 1, 2, 3, 4, 5})
	f.Add(bytes.Repeat([]byte{0xff}, 9))
	f.Fuzz(func(t *testing.T, wire []byte) {
		var frames [][]byte
		var err error
		bytes := allocated(func() { frames, err = transport.ReadFrames(wire, transport.MaxFrameBytes) })
		require.Error(t, err)
		// Allow for buffer doubling, fixed buffers and the fuzzer's own allocations.
		require.Less(t, bytes, uint64(4*len(wire)+1<<20))
		var again []byte
		for _, frame := range frames {
			again = transport.AppendFrame(again, frame)
		}
		require.Equal(t, string(wire[:len(again)]), string(again))
	})
}

func TestKind(t *testing.T) {
	require.EqualValues(t, 1, transport.KindRaft, "part of the wire format")
	require.EqualValues(t, 2, transport.KindSnapshot, "part of the wire format")
	require.Equal(t, "messages", transport.KindRaft.String())
	require.Equal(t, "chunks", transport.KindSnapshot.String())
	require.Equal(t, "kind 9", transport.Kind(9).String())
	for kind := range 256 {
		require.Equal(t, kind == 1 || kind == 2, transport.Kind(kind).Valid())
	}
}
