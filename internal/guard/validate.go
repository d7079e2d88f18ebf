package guard

import (
	"fmt"

	"github.com/palisade-go/palisade/token"
)

// ValidateResource returns token.ErrInvalid if the resource name is invalid.
func ValidateResource(resource string) error {
	return token.Write{Resource: resource, Token: 1}.Validate()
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
