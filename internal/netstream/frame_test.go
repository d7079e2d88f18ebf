package netstream

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"io"
	"runtime"
	"testing"
	"testing/iotest"

	"github.com/fxamacker/cbor/v2"
	"github.com/stretchr/testify/require"
)

// These bytes define the wire format and must not change.
func TestFrame_Golden(t *testing.T) {
	require.Equal(t, "04"+"00000000"+"a537c885", hex.EncodeToString(appendFrame(nil, frameEmpty, nil)))
	require.Equal(t, "03"+"00000005"+"390d9b62"+"68656c6c6f", hex.EncodeToString(appendFrame(nil, frameData, []byte("hello"))))
	require.Equal(t, []frameType{1, 2}, []frameType{frameHello, frameRejection})
	require.Equal(t, []Code{1, 2, 3, 4, 5}, []Code{CodeHandshake, CodeCertificate, CodeIdentity, CodeCluster, CodeProtocol})

	payload, err := cbor.Marshal(hello{Cluster: "c", Node: 2, Client: "w", Admin: true, Version: 3, Service: "s", Data: []byte{9}})
	require.NoError(t, err)
	require.Equal(t, "a7"+"016163"+"0202"+"036177"+"04f5"+"0503"+"066173"+"074109", hex.EncodeToString(payload))
	payload, err = cbor.Marshal(rejection{Code: 256, Reason: "no"})
	require.NoError(t, err)
	require.Equal(t, "a2"+"01190100"+"02626e6f", hex.EncodeToString(payload))
}

// readPayloads decodes frames up to the first error.
func readPayloads(in io.Reader, limit int) (payloads [][]byte, _ error) {
	frames := frameReader{in: in}
	for {
		_, payload, err := frames.next(limit)
		if err != nil {
			return payloads, err
		}
		payloads = append(payloads, payload)
	}
}

func TestFrameReader(t *testing.T) {
	long := bytes.Repeat([]byte("palisade"), 20_000)
	short := appendFrame(nil, frameData, []byte("hello"))
	t.Run("consecutive frames", func(t *testing.T) {
		wire := appendFrame(bytes.Clone(short), frameData, nil)
		wire = appendFrame(wire, frameData, long)
		for _, split := range []func(io.Reader) io.Reader{iotest.OneByteReader, iotest.HalfReader, iotest.DataErrReader} {
			payloads, err := readPayloads(split(bytes.NewReader(wire)), len(long))
			require.Equal(t, io.EOF, err)
			require.Equal(t, [][]byte{[]byte("hello"), nil, long}, payloads)
			require.Equal(t, len(long), cap(payloads[2]))
		}
	})
	t.Run("truncated", func(t *testing.T) {
		for length := 1; length < len(short); length++ {
			_, err := readPayloads(bytes.NewReader(short[:length]), MaxFrameBytes)
			require.Equal(t, io.ErrUnexpectedEOF, err, "%d bytes", length)
		}
	})
	t.Run("bit flips", func(t *testing.T) {
		for bit := range len(short) * 8 {
			changed := bytes.Clone(short)
			changed[bit/8] ^= 1 << (bit % 8)
			payloads, _ := readPayloads(bytes.NewReader(changed), MaxFrameBytes)
			require.Empty(t, payloads, "bit %d", bit)
		}
	})
	t.Run("size limit", func(t *testing.T) {
		_, err := readPayloads(bytes.NewReader(short), 4)
		require.ErrorIs(t, err, errFrame)
		require.ErrorContains(t, err, "size 5 exceeds limit 4")
		_, err = readPayloads(bytes.NewReader(bytes.Repeat([]byte{0xff}, headerBytes)), MaxFrameBytes)
		require.ErrorContains(t, err, "size 4294967295")
	})
	t.Run("forged length does not allocate", func(t *testing.T) {
		wire := binary.BigEndian.AppendUint32([]byte{byte(frameData)}, MaxFrameBytes)
		wire = append(wire, long...)
		var err error
		allocated := allocatedBy(func() { _, err = readPayloads(bytes.NewReader(wire), MaxFrameBytes) })
		require.Equal(t, io.ErrUnexpectedEOF, err)
		require.Less(t, allocated, 5*len(wire))
	})
}

// allocatedBy returns the bytes that all goroutines allocate while f runs.
func allocatedBy(f func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}

func FuzzFrame(f *testing.F) {
	f.Add(appendFrame(appendFrame(nil, frameData, []byte("hello")), frameEmpty, nil))
	f.Add([]byte{3, 4, 0, 0, 0, 1, 2, 3, 4, 5})
	f.Add(bytes.Repeat([]byte{0xff}, 10))
	f.Fuzz(func(t *testing.T, wire []byte) {
		encoded := make([]byte, 0, len(wire))
		allocated := allocatedBy(func() {
			frames := frameReader{in: bytes.NewReader(wire)}
			for {
				kind, payload, err := frames.next(MaxFrameBytes)
				if err != nil {
					return
				}
				encoded = appendFrame(encoded, kind, payload)
			}
		})
		require.True(t, bytes.HasPrefix(wire, encoded))
		// Allow for buffer doubling, the first buffer and the fuzzer's own allocations.
		require.Less(t, allocated, 4*len(wire)+1<<20)
	})
}

func TestParseHello(t *testing.T) {
	parse := func(text string) (hello, error) {
		payload, err := hex.DecodeString(text)
		require.NoError(t, err)
		return parseHello(payload)
	}
	m, err := parse("a3" + "0202" + "0501" + "186300")
	require.NoError(t, err, "an unknown key")
	require.Equal(t, hello{Node: 2, Version: 1}, m)

	for text, want := range map[string]string{
		"":                           "EOF",
		"a1" + "0202":                "no version",
		"a1" + "0501":                "exactly one",
		"a3" + "0202036177" + "0501": "exactly one",
		"a3" + "020204f5" + "0501":   "only a client",
		"a2" + "03610a" + "0501":     "printable",
		"a3" + "02020203" + "0501":   "duplicate",
		"bf" + "02020501" + "ff":     "indefinite",
		"a2" + "02020501" + "00":     "extraneous",
	} {
		_, err := parse(text)
		require.ErrorContains(t, err, want, text)
	}
}

func FuzzHello(f *testing.F) {
	for _, m := range []hello{
		{Cluster: "billing", Node: 2, Version: 1, Service: "raft", Data: []byte("data")},
		{Cluster: "billing", Client: "alice", Admin: true, Version: 2},
	} {
		payload, err := cbor.Marshal(m)
		require.NoError(f, err)
		f.Add(payload)
	}
	f.Fuzz(func(t *testing.T, payload []byte) {
		m, err := parseHello(payload)
		if err != nil {
			return
		}
		require.NotZero(t, m.Version)
		require.NotEqual(t, m.Node == 0, m.Client == "")
		require.NotContains(t, m.Client, "\n")
		encoded, err := cbor.Marshal(m)
		require.NoError(t, err)
		again, err := parseHello(encoded)
		require.NoError(t, err)
		require.Equal(t, m, again)
	})
}
