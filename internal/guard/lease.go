package guard

import (
	"fmt"

	"github.com/palisade-go/palisade/token"
)

// OneWrite is a token.Lease for a resource and a token that the application has named itself.
type OneWrite token.Write

// Writes implements token.Lease.
func (w OneWrite) Writes() ([]token.Write, error) { return []token.Write{token.Write(w)}, nil }

// EachWrite calls fence for each write of lease, and stops at the first error. It fails if there is no write.
func EachWrite(lease token.Lease, fence func(token.Write) error) error {
	if lease == nil {
		return fmt.Errorf("%w: lease is nil", token.ErrInvalid)
	}
	writes, err := lease.Writes()
	if err != nil {
		return err
	}
	if len(writes) == 0 {
		return fmt.Errorf("%w: lease has no exclusive key", token.ErrInvalid)
	}
	for _, w := range writes {
		if err := fence(w); err != nil {
			return err
		}
	}
	return nil
}
