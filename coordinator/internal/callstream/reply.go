package callstream

import (
	"bytes"

	"github.com/fxamacker/cbor/v2"
)

// A reply is an answer that waits to be sent.
type reply struct {
	Answer
	expiry
	hub      *Hub // nil if the reply holds no memory
	reserved int  // what it has taken from Hub.accepted
	borrowed int  // what it has taken from Hub.reserve
}

// fit reserves memory for a large answer that goes to c, which is nil for a local call. A small
// answer needs no more than its call has reserved. If the answer cannot be sent, fit replaces it.
func (a *reply) fit(c *conn) {
	size := a.size()
	if size > maxMessageBytes || len(a.Matches) > maxMatches {
		a.lose("its answer is too large to be sent")
		return
	}
	// Unlike a request, an answer counts only once, because losing it leaves an unknown outcome.
	missing := size - a.reserved
	if missing <= 0 {
		return
	}
	limit := int64(BudgetBytes)
	reserveLimit := int64(reserveBytes)
	if c != nil && c.isBehind() {
		limit = largeBudgetBytes
		reserveLimit = backlogReserveBytes
	}
	// The reserve goes first, which leaves the budget to the requests that are still arriving.
	switch {
	case a.hub.reserve.take(missing, reserveLimit):
		a.borrowed = missing
	case a.hub.accepted.take(missing, limit):
		a.reserved = size
	default:
		a.lose("the owner has no memory left for its answer")
	}
}

func (a *reply) lose(reason string) {
	a.Answer = Answer{ID: a.ID, Status: StatusUnknown, Text: "the call has run, but " + reason}
}

func (a *reply) encode(frame *bytes.Buffer) {
	_ = cbor.MarshalToBuffer(&a.Answer, frame) // cannot fail for this type
	a.discard()
}

func (a *reply) discard() {
	if a.hub != nil {
		a.hub.accepted.release(a.reserved)
	}
	if a.borrowed > 0 {
		a.hub.reserve.release(a.borrowed)
	}
}
