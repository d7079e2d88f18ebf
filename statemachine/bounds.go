package statemachine

import "errors"

// The bounds of a batch. They decide outcomes, so they are part of the
// machine's rules: another value needs a new machine version.
const (
	// MaxKeyBytes is the length of the longest key.
	MaxKeyBytes = 512
	// MaxMetadataBytes is the length of the longest metadata of a request.
	MaxMetadataBytes = 1024
	// MaxRequestIDBytes is the length of the longest request id.
	MaxRequestIDBytes = 128
	// MaxClaims is how many claims a request may have.
	MaxClaims = 128
	// MaxCommands is how many commands a batch may have.
	MaxCommands = 4096
	// MaxBatchBytes is the length of the longest encoded batch.
	MaxBatchBytes = 4 << 20
)

var (
	// ErrMalformed is wrapped by the errors of bytes that are no batch or no
	// record of any known format.
	ErrMalformed = errors.New("statemachine: malformed")
	// ErrUnsupportedVersion is wrapped by the errors of bytes or of a group that need a
	// newer binary than this one.
	ErrUnsupportedVersion = errors.New("statemachine: newer than this binary")
)

// wellFormed says whether the command alone, without the state, obeys the
// rules: seq not zero, claims within the bounds, sorted and distinct, a known
// mode, TTL and limit in range, texts not too long.
func (c Acquire) wellFormed() bool {
	return c.Seq != 0 &&
		c.TTL > 0 && c.MaxHold >= 0 &&
		len(c.RequestID) <= MaxRequestIDBytes &&
		len(c.Metadata) <= MaxMetadataBytes &&
		wellFormedClaims(c.Claims)
}

func wellFormedClaims(claims []Claim) bool {
	if len(claims) == 0 || len(claims) > MaxClaims {
		return false
	}
	for i, c := range claims {
		if len(c.Key) == 0 || len(c.Key) > MaxKeyBytes || c.Mode != Exclusive {
			return false
		}
		if i > 0 && claims[i-1].Key >= c.Key {
			return false
		}
	}
	return true
}
