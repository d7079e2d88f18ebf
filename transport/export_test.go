package transport

import (
	"context"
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

// Reloader keeps credentials current.
type Reloader = reloader

const (
	FrameRenewal    = frameRenewal
	MaxRenewalBytes = maxRenewalBytes
)

type WireRenewal = renewal

var (
	LoadCredentials = loadCredentials
	SignRenewal     = signRenewal
)

func (r *reloader) Run(ctx context.Context) { r.run(ctx) }
func (r *reloader) Expiry() Expiry          { return r.expiry() }

// Serial checks for new credentials and returns the serial number of the certificate in use.
func (r *reloader) Serial() string {
	return r.get(context.Background()).pair.Leaf.SerialNumber.String()
}

// SetBacklogLimit changes the limit for later calls of Serve. The test must not be parallel.
func SetBacklogLimit(t *testing.T, limit int) {
	previous := backlogLimit
	backlogLimit = func() int { return limit }
	t.Cleanup(func() { backlogLimit = previous })
}
