package protocol

import (
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// A Credit tells a session how many acquires its member has room for. It is advice: the member
// drops what does not fit, with or without credit. Package relay describes the rules.
type Credit struct {
	// Bytes is positive, and counts as CommandBytes does. The last acquire may exceed it.
	Bytes int `cbor:"1,keyasint,omitzero"`
	// Latency is the longest time that a recent commit has taken.
	Latency time.Duration `cbor:"2,keyasint,omitzero"`
	// Waited is how long the request for the credit has waited for room. Unless it is zero, the
	// member is busy.
	Waited time.Duration `cbor:"3,keyasint,omitzero"`
}

// CommandBytes estimates the encoded size of a session's command.
func CommandBytes(c statemachine.Command) int {
	const (
		releaseBytes = 8
		acquireBytes = 40 // without its strings and lists
		claimBytes   = 5  // without its key
		holdingBytes = 24
	)
	a, ok := c.(statemachine.Acquire)
	if !ok {
		return releaseBytes
	}
	size := acquireBytes + len(a.RequestID) + len(a.Metadata) + len(a.Trace) + holdingBytes*len(a.Holding)
	for _, claim := range a.Claims {
		size += claimBytes + len(claim.Key)
	}
	return size
}
