package transport

import "io"

// Internals for the tests in package transport_test.
const (
	ProtocolName      = protocolName
	HandshakeTimeout  = handshakeTimeout
	DialStagger       = dialStagger
	LookupTimeout     = lookupTimeout
	CheckInterval     = checkInterval
	ReceiveTimeout    = receiveTimeout
	SendTimeout       = sendTimeout
	LogInterval       = logInterval
	MaxDials          = maxDials
	MaxStreamsPerNode = maxStreamsPerNode

	FrameHello     = frameHello
	FrameRejection = frameRejection
	FrameData      = frameData
	FrameHeartbeat = frameHeartbeat
)

type (
	WireHello     = hello
	WireRejection = rejection
)

var (
	AppendFrame  = appendFrame
	BacklogLimit = backlogLimit
)

// ReadFrame reads one frame, and nothing beyond it.
func ReadFrame(in io.Reader) (frameType, []byte, error) {
	frames := frameReader{in: in}
	return frames.next(MaxFrameBytes)
}
