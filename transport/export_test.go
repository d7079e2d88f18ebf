package transport

import (
	"io"
	"testing"
)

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
	FrameType     = frameType
	WireRejection = rejection
)

var (
	AppendFrame          = appendFrame
	TrustedIntermediates = trustedIntermediates
)

// ReadFrame reads one frame, and nothing beyond it.
func ReadFrame(in io.Reader) (frameType, []byte, error) {
	frames := frameReader{in: in}
	return frames.next(MaxFrameBytes)
}

// SetBacklogLimit changes the limit for later calls of Serve. The test must not be parallel.
func SetBacklogLimit(t *testing.T, limit int) {
	previous := backlogLimit
	backlogLimit = func() int { return limit }
	t.Cleanup(func() { backlogLimit = previous })
}
