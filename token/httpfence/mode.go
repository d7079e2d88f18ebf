package httpfence

import "net/http"

// A Mode says how a [Guard] runs the handler of a request.
type Mode int

// The modes. [Config.Safe] decides which requests are reads.
const (
	// ModeRead is a read without a token, or under an exclusive lease. The resource is not locked.
	ModeRead Mode = iota
	// ModeSharedRead is a read under a shared lease. The resource is locked until the handler
	// returns, and [Config.HandlerTimeout] applies.
	ModeSharedRead
	// ModeWrite is a write. The lock and the timeout are those of ModeSharedRead.
	ModeWrite
)

// ModeOf returns the mode of a request, for an adapter to a router such as ginfence. w must be the
// ResponseWriter that [Guard.Wrap] has passed to its handler. For any other, ModeOf returns
// [ModeRead].
func ModeOf(w http.ResponseWriter) Mode {
	stream, isLocked := w.(*streamWriter)
	switch {
	case !isLocked:
		return ModeRead
	case stream.isWrite:
		return ModeWrite
	}
	return ModeSharedRead
}
