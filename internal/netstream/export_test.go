package netstream

import (
	"context"
	"crypto"
	"io"
	"os"
	"sync"
	"testing"

	"github.com/palisade-go/palisade/transport"
)

// Internals for the tests in package netstream_test.
const (
	ProtocolName      = protocolName
	HandshakeTimeout  = handshakeTimeout
	DialStagger       = dialStagger
	LookupTimeout     = lookupTimeout
	CheckInterval     = checkInterval
	ReceiveTimeout    = receiveTimeout
	SendTimeout       = sendTimeout
	LogInterval       = logInterval
	MaxStreamsPerNode = maxStreamsPerNode

	FrameHello     = frameHello
	FrameRejection = frameRejection
	FrameData      = frameData
	FrameEmpty     = frameEmpty
)

type (
	WireHello     = hello
	FrameType     = frameType
	WireRejection = rejection
)

var (
	AppendFrame = appendFrame
)

// ReadFrame reads one frame, and nothing beyond it.
func ReadFrame(in io.Reader) (frameType, []byte, error) {
	frames := frameReader{in: in}
	return frames.next(MaxFrameBytes)
}

// Reloader keeps credentials current.
type Reloader = reloader

var LoadCredentials = loadCredentials

func (r *reloader) Run(ctx context.Context)  { r.run(ctx) }
func (r *reloader) Expiry() transport.Expiry { return r.expiry() }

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

const MaxGuardedCalls = maxGuardedCalls

// blockedFiles maps a path to a channel that is closed when the file can be opened again.
var blockedFiles sync.Map

// BlockFile makes the opening of a TLS file wait until unblock is called.
func BlockFile(path string) (unblock func()) {
	unblocked := make(chan struct{})
	blockedFiles.Store(path, unblocked)
	return func() {
		blockedFiles.Delete(path)
		close(unblocked)
	}
}

func init() {
	openFile = func(path string) (*os.File, error) {
		if unblocked, ok := blockedFiles.Load(path); ok {
			<-unblocked.(chan struct{})
		}
		return os.Open(path)
	}
	isStandard := isInMemory
	isInMemory = func(key crypto.PrivateKey) bool {
		_, marked := key.(interface{ InMemory() })
		return marked || isStandard(key)
	}
}
