package guard

import (
	"fmt"

	"github.com/palisade-go/palisade/token"
)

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
