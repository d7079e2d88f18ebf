package transport_test

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"log/slog"
	"net"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/transport"
)

// goldenHello returns a hello whose fixed fields consist of distinct bytes.
func goldenHello() transport.Hello {
	h := transport.Hello{
		Node: 0xa1a2a3a4a5a6a7a8, Incarnation: 0xb1b2b3b4b5b6b7b8,
		Protocol: transport.Versions{Lowest: 0xc1c2, Highest: 0xd1d2},
	}
	for i := range h.ClusterID {
		h.ClusterID[i] = byte(0x10 + i)
	}
	for i := range h.Directory {
		h.Directory[i] = byte(0x50 + i)
	}
	for i := range h.BootID {
		h.BootID[i] = byte(0x70 + i)
	}
	return h
}

// goldenHelloHex defines the wire format and must not change.
const goldenHelloHex = "0101" + // hello, format 1
	"101112131415161718191a1b1c1d1e1f202122232425262728292a2b2c2d2e2f" +
	"a1a2a3a4a5a6a7a8" +
	"505152535455565758595a5b5c5d5e5f" +
	"b1b2b3b4b5b6b7b8" +
	"707172737475767778797a7b7c7d7e7f" +
	"c1c2" + "d1d2" +
	"0001" + "0006" + "613a37343030" // field 1, 6 bytes, a:7400

func TestHello_Encoding(t *testing.T) {
	golden, err := hex.DecodeString(goldenHelloHex)
	require.NoError(t, err)
	t.Run("encode golden", func(t *testing.T) {
		require.Equal(t, goldenHelloHex, hex.EncodeToString(transport.AppendHello(nil, goldenHello(), "a:7400")))
	})
	t.Run("decode golden", func(t *testing.T) {
		h, from, err := transport.ParseHello(golden)
		require.NoError(t, err)
		require.Equal(t, goldenHello(), h)
		require.Equal(t, "a:7400", from)
	})
	t.Run("maximum size", func(t *testing.T) {
		want := goldenHello()
		long := strings.Repeat("x", 512)
		h, from, err := transport.ParseHello(transport.AppendHello(nil, want, long))
		require.NoError(t, err)
		require.Equal(t, want, h)
		require.Equal(t, long, from)
	})
	t.Run("truncated", func(t *testing.T) {
		whole := map[int]bool{86: true} // without fields
		for length := range golden {
			_, _, err := transport.ParseHello(golden[:length])
			require.Equal(t, !whole[length], errors.Is(err, transport.ErrHello), "%d bytes: %v", length, err)
		}
	})
}

// field encodes a tagged hello field.
func field(tag uint16, value string) string {
	wire := binary.BigEndian.AppendUint16(nil, tag)
	return string(binary.BigEndian.AppendUint16(wire, uint16(len(value)))) + value
}

func TestHello_Fields(t *testing.T) {
	const maximum = transport.MaxHelloBytes - 86 - 4
	for _, c := range []struct {
		name    string
		fields  string
		wantErr string // empty if valid
		from    string
	}{
		{"none", "", "", ""},
		{"unknown", field(1, "a:1") + field(3, "later"), "", "a:1"},
		{"several unknown", field(3, "") + field(0x7fff, "later"), "", ""},
		{"largest unknown", field(3, strings.Repeat("x", maximum)), "", ""},
		{"unknown mandatory", field(0x8000, ""), "unknown mandatory field 0x8000", ""},
		{"out of order", field(2, "config") + field(1, "a:1"), "field 0x0001 out of order after 0x0002", ""},
		{"duplicate", field(1, "a:1") + field(1, "a:1"), "field 0x0001 out of order", ""},
		{"empty address", field(1, ""), "field 0x0001 is empty", ""},
		{"address too long", field(1, strings.Repeat("x", 513)), "invalid address of 513 bytes", ""},
		{"binary address", field(1, "\xff"), "UTF-8", ""},
		{"truncated value", field(3, "later")[:8], "want 5 bytes, got 4", ""},
		{"truncated header", field(3, "") + "\x00\x04\x00", "3 trailing bytes", ""},
		{"hello too long", field(3, strings.Repeat("x", maximum+1)), "exceeds limit 4096", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			want := goldenHello()
			wire := append(transport.AppendHello(nil, want, ""), c.fields...)
			h, from, err := transport.ParseHello(wire)
			if c.wantErr != "" {
				require.ErrorIs(t, err, transport.ErrHello)
				require.ErrorContains(t, err, c.wantErr)
				require.Zero(t, h)
				return
			}
			require.NoError(t, err)
			require.Equal(t, want, h)
			require.Equal(t, c.from, from)
		})
	}
}

func TestHello_Invalid(t *testing.T) {
	for _, c := range []struct {
		name    string
		change  func(h *transport.Hello)
		wantErr string
	}{
		{"no cluster ID", func(h *transport.Hello) { h.ClusterID = [32]byte{} }, "ClusterID is zero"},
		{"no node", func(h *transport.Hello) { h.Node = 0 }, "Node is zero"},
		{"no directory", func(h *transport.Hello) { h.Directory = [16]byte{} }, "Directory is zero"},
		{"no incarnation", func(h *transport.Hello) { h.Incarnation = 0 }, "Incarnation is zero"},
		{"no boot ID", func(h *transport.Hello) { h.BootID = [16]byte{} }, "BootID is zero"},
		{"version zero", func(h *transport.Hello) { h.Protocol.Lowest = 0 }, "Protocol range 0 to"},
		{"inverted versions", func(h *transport.Hello) { h.Protocol = transport.Versions{Lowest: 3, Highest: 2} }, "Protocol range 3 to 2"},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := goldenHello()
			c.change(&h)
			_, _, err := transport.ParseHello(transport.AppendHello(nil, h, ""))
			require.ErrorIs(t, err, transport.ErrHello)
			require.ErrorContains(t, err, c.wantErr)
		})
	}
	t.Run("unknown format", func(t *testing.T) {
		wire := transport.AppendHello(nil, goldenHello(), "")
		wire[1] = 2
		_, _, err := transport.ParseHello(wire)
		require.ErrorContains(t, err, "unsupported format 2, want 1")
	})
	t.Run("wrong message type", func(t *testing.T) {
		_, _, err := transport.ParseHello(transport.AppendReply(nil, 0, ""))
		require.ErrorIs(t, err, transport.ErrHello)
	})
}

func TestVersions_Negotiate(t *testing.T) {
	for _, c := range []struct {
		a, b transport.Versions
		want uint16 // 0: none
	}{
		{transport.Versions{Lowest: 1, Highest: 1}, transport.Versions{Lowest: 1, Highest: 1}, 1},
		{transport.Versions{Lowest: 1, Highest: 3}, transport.Versions{Lowest: 2, Highest: 5}, 3},
		{transport.Versions{Lowest: 1, Highest: 9}, transport.Versions{Lowest: 2, Highest: 2}, 2},
		{transport.Versions{Lowest: 1, Highest: 2}, transport.Versions{Lowest: 3, Highest: 4}, 0},
	} {
		for _, pair := range [][2]transport.Versions{{c.a, c.b}, {c.b, c.a}} {
			version, ok := pair[0].Negotiate(pair[1])
			require.Equal(t, c.want != 0, ok, "%v", pair)
			if ok {
				require.Equal(t, c.want, version, "%v", pair)
			}
		}
	}
}

func FuzzHello(f *testing.F) {
	f.Add(transport.AppendHello(nil, goldenHello(), "a:7400"))
	f.Add(transport.AppendHello(nil, goldenHello(), ""))
	f.Add(transport.AppendHello(nil, hello(1), "a:7400"))
	f.Add(append(transport.AppendHello(nil, goldenHello(), ""), field(3, "later")+field(0x8001, "")...))
	f.Add(append(transport.AppendHello(nil, goldenHello(), ""), field(0, "earlier")+field(1, "a:7400")...))
	f.Add(transport.AppendReply(nil, transport.CodeAdmit, "no"))
	f.Add(transport.AppendIdentity(nil, worker))
	f.Add(transport.AppendIdentity(nil, member1))
	f.Add(transport.AppendIdentity(nil, member1)[:12])
	f.Fuzz(func(t *testing.T, wire []byte) {
		before := bytes.Clone(wire)
		if id, err := transport.ParseIdentity(wire); err == nil {
			require.Equal(t, wire, transport.AppendIdentity(nil, id))
			require.NotEqual(t, id.Node == 0, id.Client == "")
		} else {
			require.ErrorIs(t, err, transport.ErrHello)
			require.Zero(t, id)
		}
		h, from, err := transport.ParseHello(wire)
		require.Equal(t, before, wire)
		if err != nil {
			require.ErrorIs(t, err, transport.ErrHello)
			require.Less(t, len(err.Error()), 1000, "error must not echo the input")
			require.Zero(t, h)
			return
		}
		// A hello round-trips, except for unknown fields. They may precede the address.
		fixed := transport.AppendHello(nil, h, "")
		require.True(t, bytes.HasPrefix(wire, fixed), "%x became %x", wire, fixed)
		again := transport.AppendHello(nil, h, from)
		require.True(t, bytes.Contains(wire[len(fixed):], again[len(fixed):]), "%x became %x", wire, again)
		require.LessOrEqual(t, len(wire), transport.MaxHelloBytes)
	})
}

func TestPeer_String(t *testing.T) {
	remote := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 7), Port: 53211}
	for _, c := range []struct {
		peer transport.Peer
		want string
	}{
		{transport.Peer{}, `unknown node`},
		{transport.Peer{Address: "b:7400", Remote: remote}, `unknown node at "b:7400"`},
		{transport.Peer{Remote: remote, Accepted: true}, `unknown node from 10.0.0.7:53211`},
		{transport.Peer{Hello: hello(2), Address: "b:7400", Remote: remote}, `node 2 at "b:7400"`},
		{transport.Peer{Hello: hello(2), Remote: remote, Accepted: true}, `node 2 from 10.0.0.7:53211`},
		{transport.Peer{Hello: hello(2), Address: "b:\n7400", Remote: remote, Accepted: true},
			`node 2 from 10.0.0.7:53211, advertising "b:\n7400"`},
		{transport.Peer{Hello: hello(2), Address: "b", Accepted: true}, `node 2 at "b"`},
	} {
		require.Equal(t, c.want, c.peer.String())
		require.Equal(t, c.want, slog.AnyValue(c.peer).Resolve().Any())
	}
}
