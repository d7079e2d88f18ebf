package integration

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/crc32"
	"io"
	"net"
	"slices"
	"sync/atomic"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
)

// nextVersion is a test-only successor of protocol.Version, with each kind of addition that package
// wire allows. It translates the frames of a process on the network, without TLS, so its peers run
// the unchanged code of this release and see the bytes of a later one.
//
// It always adds a field to handshakes, responses and reports. If the stream has the next version,
// it also adds a field to each request, precedes it with a new op, and adds a new event to others.
type nextVersion struct {
	// ignoreVersion breaks the rules, by using all additions on every stream.
	ignoreVersion atomic.Bool

	// Additions that were sent to processes of the current version.
	handshakes, responses, reports atomic.Int64
	// Additions that were received from processes of the next version.
	requestFields, ops, events atomic.Int64
}

// The parts of the wire formats that the translation needs; see packages transport and wire.
const (
	preface          = "palisade/1"
	frameHeaderBytes = 9
	helloFrame       = 1
	dataFrame        = 3

	helloVersionKey   uint64 = 5
	helloServiceKey   uint64 = 6
	helloDataKey      uint64 = 7
	requestOpKey      uint64 = 1
	responseEventsKey uint64 = 7

	addition uint64 = 99 // the key of each new field and of the new event, and the new op
)

type nextNetwork struct {
	netstream.Network
	next *nextVersion
}

func (n *nextNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := n.Network.Dial(ctx, address)
	if err != nil {
		return nil, err
	}
	return &nextConn{Conn: conn, next: n.next, dialer: true, prefaceDue: true}, nil
}

func (n *nextNetwork) Listen(ctx context.Context, address string) (net.Listener, error) {
	listener, err := n.Network.Listen(ctx, address)
	return nextListener{listener, n.next}, err
}

type nextListener struct {
	net.Listener
	next *nextVersion
}

func (l nextListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &nextConn{Conn: conn, next: l.next, prefaceDue: true}, nil
}

// nextConn adds to the frames that it writes, and removes the additions from those that it reads.
type nextConn struct {
	net.Conn
	next   *nextVersion
	dialer bool

	// Set during the handshake.
	prefaceDue bool
	service    string
	peerIsNext bool

	unwritten []byte       // an incomplete frame
	unread    bytes.Buffer // translated frames
}

func (c *nextConn) Write(p []byte) (int, error) {
	c.unwritten = append(c.unwritten, p...)
	var out []byte
	if c.dialer && c.prefaceDue {
		c.prefaceDue = false
		out = []byte(preface)
		c.unwritten = c.unwritten[len(preface):]
	}
	for len(c.unwritten) >= frameHeaderBytes && len(c.unwritten) >= frameLength(c.unwritten) {
		frame := c.unwritten[:frameLength(c.unwritten)]
		c.unwritten = c.unwritten[len(frame):]
		for _, payload := range c.add(frame[0], frame[frameHeaderBytes:]) {
			out = append(out, encodeFrame(frame[0], payload)...)
		}
	}
	_, err := c.Conn.Write(out)
	return len(p), err
}

func (c *nextConn) Read(p []byte) (int, error) {
	if !c.dialer && c.prefaceDue {
		c.prefaceDue = false
		if _, err := io.CopyN(&c.unread, c.Conn, int64(len(preface))); err != nil {
			return 0, err
		}
	}
	for c.unread.Len() == 0 {
		header := make([]byte, frameHeaderBytes)
		if _, err := io.ReadFull(c.Conn, header); err != nil {
			return 0, err
		}
		payload := make([]byte, frameLength(header)-frameHeaderBytes)
		if _, err := io.ReadFull(c.Conn, payload); err != nil {
			return 0, err
		}
		if payload, keep := c.remove(header[0], payload); keep {
			c.unread.Write(encodeFrame(header[0], payload))
		}
	}
	return c.unread.Read(p)
}

// add returns the payloads that the next version sends in place of one.
func (c *nextConn) add(frameType byte, payload []byte) [][]byte {
	count := func(counter *atomic.Int64) {
		if !c.peerIsNext {
			counter.Add(1)
		}
	}
	useAll := c.peerIsNext || c.next.ignoreVersion.Load()
	switch {
	case frameType == helloFrame:
		payload = editMessages(payload, func(hello cborMap) {
			if c.dialer {
				c.service = hello[helloServiceKey].(string)
			}
			if data, ok := hello[helloDataKey].([]byte); ok {
				hello[helloDataKey] = editMessages(data, addFields)
			}
			addFields(hello)
		})
	case frameType != dataFrame:
	case c.service == protocol.ServiceReports:
		count(&c.next.reports)
		payload = editMessages(payload, addFields)
	case c.service == protocol.ServiceRelay && !c.dialer:
		count(&c.next.responses)
		payload = editMessages(payload, func(response cborMap) {
			addFields(response)
			if events, ok := response[responseEventsKey].([]any); ok && useAll {
				response[responseEventsKey] = append(events, cborMap{addition: cborMap{}})
			}
		})
	case c.service == protocol.ServiceRelay && useAll:
		newOp, _ := cbor.Marshal(cborMap{requestOpKey: addition})
		return [][]byte{newOp, editMessages(payload, addFields)}
	}
	return [][]byte{payload}
}

// remove removes the additions that the current version would not ignore.
func (c *nextConn) remove(frameType byte, payload []byte) (_ []byte, keep bool) {
	keep = true
	switch {
	case frameType == helloFrame:
		editMessages(payload, func(hello cborMap) {
			c.peerIsNext = hello[helloVersionKey].(uint64) > protocol.Version
			if !c.dialer {
				c.service = hello[helloServiceKey].(string)
			}
			if !c.peerIsNext {
				c.next.handshakes.Add(1)
			}
		})
	case frameType != dataFrame || c.service != protocol.ServiceRelay || !c.peerIsNext:
	case c.dialer:
		payload = editMessages(payload, func(response cborMap) {
			if events, ok := response[responseEventsKey].([]any); ok {
				c.next.events.Add(1)
				response[responseEventsKey] = events[:len(events)-1]
			}
		})
	default:
		payload = editMessages(payload, func(request cborMap) {
			if request[requestOpKey] == addition {
				c.next.ops.Add(1)
				keep = false
			} else if request[addition] != nil {
				c.next.requestFields.Add(1)
				forStructs(request, func(m cborMap) { delete(m, addition) })
			}
		})
	}
	return payload, keep
}

type cborMap = map[any]any

// editMessages passes each CBOR map in data to edit, and returns the results.
func editMessages(data []byte, edit func(cborMap)) (edited []byte) {
	for len(data) > 0 {
		var message cborMap
		var err error
		if data, err = cbor.UnmarshalFirst(data, &message); err != nil {
			panic(err)
		}
		edit(message)
		encoded, _ := cbor.Marshal(message)
		edited = append(edited, encoded...)
	}
	return edited
}

func addFields(message cborMap) {
	forStructs(message, func(m cborMap) { m[addition] = []any{"new"} })
}

// forStructs calls fn for a message and for the structs among its fields.
func forStructs(message cborMap, fn func(cborMap)) {
	fn(message)
	for _, field := range message {
		if m, ok := field.(cborMap); ok {
			fn(m)
		}
	}
}

func frameLength(header []byte) int {
	return frameHeaderBytes + int(binary.BigEndian.Uint32(header[1:]))
}

func encodeFrame(frameType byte, payload []byte) []byte {
	header := binary.BigEndian.AppendUint32([]byte{frameType}, uint32(len(payload)))
	sum := crc32.Checksum(slices.Concat(header, payload), crc32.MakeTable(crc32.Castagnoli))
	return append(binary.BigEndian.AppendUint32(header, sum), payload...)
}
