package token

import (
	"errors"
	"fmt"
)

// ErrFenceChanged reports that a fence was not reset, because it is not the one that the
// caller has seen.
var ErrFenceChanged = errors.New("token: fence has changed")

// Reset describes the lowering of a fence. It repairs a resource whose guard has accepted a token
// that the cluster never issued, and now rejects every holder as stale.
//
// To reset a fence safely, stop the writer that sent the token. Then acquire the resource's lock
// key exclusively, and use the token of that lease as To. All earlier leases have lower tokens, so
// they stay fenced off. A token from an older lease would accept them again.
type Reset struct {
	// Resource is as in [Write].
	Resource string
	// From is the present fence, as reported by a guard's Highest method or by
	// [StaleError.Highest].
	From Token
	// To is the new fence. It must be valid and below From.
	To Token
}

// Validate returns an error wrapping [ErrInvalid] if a field of r is invalid.
func (r Reset) Validate() error {
	if err := (Write{Resource: r.Resource, Token: r.To}).Validate(); err != nil {
		return err
	}
	if r.To >= r.From {
		return fmt.Errorf("%w: the new fence %s of resource %s is not below %s", ErrInvalid, r.To, clip(r.Resource), r.From)
	}
	return nil
}

// CheckFence returns an error wrapping [ErrFenceChanged] unless highest, the resource's fence, is
// r.From, or is r.To because the reset is being retried. It is a building block for guards: the
// caller must read the fence and set it in one atomic step.
//
// Suppose an operator resets a fence to token 33, loses the response, and retries later. By then
// the holder of token 34 may have written. Without this check the retry would accept 33 again.
func (r Reset) CheckFence(highest Token) error {
	if highest != r.From && highest != r.To {
		return fmt.Errorf("%w: the fence of resource %s is %s, not %s", ErrFenceChanged, clip(r.Resource), highest, r.From)
	}
	return nil
}
