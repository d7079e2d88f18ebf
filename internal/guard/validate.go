package guard

import (
	"fmt"

	"github.com/palisade-go/palisade/token"
)

// ValidateResource returns token.ErrInvalid if the resource name is invalid.
func ValidateResource(resource string) error {
	return token.Write{Resource: resource, Token: 1}.Validate()
}

// ValidatePrefix returns token.ErrInvalid unless prefix is empty or a valid name of a resource.
func ValidatePrefix(prefix string) error {
	if prefix == "" {
		return nil
	}
	if err := ValidateResource(prefix); err != nil {
		return fmt.Errorf("prefix: %w", err)
	}
	return nil
}

// ValidateIdempotencyKey returns token.ErrInvalid if resource or key is invalid or empty.
func ValidateIdempotencyKey(resource string, key token.IdempotencyKey) error {
	if err := (token.Write{Resource: resource, Token: 1, IdempotencyKey: key}).Validate(); err != nil {
		return err
	}
	if key == "" {
		return fmt.Errorf("%w: empty idempotency key for resource %.64q", token.ErrInvalid, resource)
	}
	return nil
}

// SingleWrite is like token.WritesOf for a guard that cannot change several fences atomically. It
// returns token.ErrInvalid if lease has more than one exclusive key.
func SingleWrite(lease token.Lease) (token.Write, error) {
	return single(lease, token.WritesOf, "Writes")
}

// SingleRead is like SingleWrite for the reads of lease.
func SingleRead(lease token.Lease) (token.Write, error) {
	return single(lease, token.ReadsOf, "Reads")
}

func single(lease token.Lease, list func(token.Lease) ([]token.Write, error), method string) (token.Write, error) {
	writes, err := list(lease)
	if err != nil {
		return token.Write{}, err
	}
	if len(writes) > 1 {
		return token.Write{}, fmt.Errorf("%w: this guard cannot fence %d keys atomically: make one call for each element of lease.%s()",
			token.ErrInvalid, len(writes), method)
	}
	return writes[0], nil
}
