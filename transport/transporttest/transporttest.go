// Package transporttest provides conformance tests for [transport.Network]
// implementations, a test certificate authority and hostile clients.
package transporttest

import (
	"testing"

	"github.com/palisade-go/palisade/transport"
)

// Open returns a fault-free network that is closed when t ends, and a function
// that returns an unused address on each call.
type Open = func(t *testing.T) (network transport.Network, newAddr func() string)

// Run tests the delivery guarantees of package transport. Each subtest opens
// its own network. Some subtests buffer more than 100 MiB.
func Run(t *testing.T, open Open) {
	t.Helper()
	for _, tc := range []struct {
		name string
		run  func(*testing.T, fixture)
	}{
		{"Delivery", testDelivery},
		{"FrameSizes", testFrameSizes},
		{"OversizedFrame", testOversizedFrame},
		{"SenderAndKind", testSenderAndKind},
		{"SendCopiesFrame", testSendCopiesFrame},
		{"HandlerOwnsFrame", testHandlerOwnsFrame},
		{"ConcurrentSenders", testConcurrentSenders},
		{"ConcurrentConns", testConcurrentConns},
		{"Backpressure", testBackpressure},
		{"CloseUnblocksSend", testCloseUnblocksSend},
		{"ListenerCloseUnblocksSend", testListenerCloseUnblocksSend},
		{"SequentialReceive", testSequentialReceive},
		{"BlockedHandler", testBlockedHandler},
		{"DialFromReceive", testDialFromReceive},
		{"CloseDrainsQueue", testCloseDrainsQueue},
		{"SendAfterClose", testSendAfterClose},
		{"DoubleClose", testDoubleClose},
		{"HandlerError", testHandlerError},
		{"AddressInUse", testAddressInUse},
		{"InvalidListen", testInvalidListen},
		{"ListenerCloseWaits", testListenerCloseWaits},
		{"NoReceiveAfterClose", testNoReceiveAfterClose},
		{"ListenerDoubleClose", testListenerDoubleClose},
		{"AddressReuse", testAddressReuse},
		{"IndependentListeners", testIndependentListeners},
		{"NoListener", testNoListener},
		{"CanceledDial", testCanceledDial},
		{"InvalidDial", testInvalidDial},
		{"ConnOutlivesContext", testConnOutlivesContext},
		{"IndependentDirections", testIndependentDirections},
	} {
		t.Run(tc.name, func(t *testing.T) {
			network, newAddr := open(t)
			tc.run(t, fixture{Network: network, newAddr: newAddr})
		})
	}
}

// OpenEndpoints is like [Open], but returns a function that adds an endpoint to
// the network. Handshakes must not time out during a test.
type OpenEndpoints = func(t *testing.T) (join func(transport.Endpoint) transport.Network, newAddr func() string)

// RunEndpoints tests the handshake, admission and rejection of peers. Each
// subtest opens its own network.
func RunEndpoints(t *testing.T, open OpenEndpoints) {
	t.Helper()
	for _, tc := range []struct {
		name string
		run  func(*testing.T, handshakeFixture)
	}{
		{"HelloExchange", testHelloExchange},
		{"ReceivePeer", testReceivePeer},
		{"AdmitPerConn", testAdmitPerConn},
		{"ServerAdmitsFirst", testServerAdmitsFirst},
		{"CancelDuringServerAdmit", testCancelDuringServerAdmit},
		{"CancelDuringClientAdmit", testCancelDuringClientAdmit},
		{"ConcurrentAdmit", testConcurrentAdmit},
		{"DialFromAdmit", testDialFromAdmit},
		{"CloseDuringAdmit", testCloseDuringAdmit},
		{"ClusterMismatch", testClusterMismatch},
		{"VersionMismatch", testVersionMismatch},
		{"ServerRejects", testServerRejects},
		{"ClientRejects", testClientRejects},
		{"CheckOrder", testCheckOrder},
		{"CustomCode", testCustomCode},
		{"ReservedCode", testReservedCode},
		{"SanitizedReason", testSanitizedReason},
	} {
		t.Run(tc.name, func(t *testing.T) {
			join, newAddr := open(t)
			tc.run(t, handshakeFixture{join: join, newAddr: newAddr})
		})
	}
}

// Hello returns a valid hello for node. All such hellos have the same cluster ID
// and protocol version.
func Hello(node uint64) transport.Hello {
	return transport.Hello{
		ClusterID: [32]byte{1, 2, 3}, Node: node,
		Directory: [16]byte{1, byte(node)}, Incarnation: 1, BootID: [16]byte{2, byte(node)},
		Protocol: transport.Versions{Lowest: 1, Highest: 1},
	}
}
