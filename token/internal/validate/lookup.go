// Package validate checks the names by which a guard is asked about something without a
// write.
package validate

import (
	"fmt"

	"github.com/palisade-go/palisade/token"
)

// Resource returns token.ErrInvalid for what can't be the name of a resource.
func Resource(resource string) error {
	return token.Write{Resource: resource, Token: 1}.Validate()
}

// IdempotencyKey returns token.ErrInvalid for what can't be the name of a resource or the id
// of an operation. No id is none.
func IdempotencyKey(resource string, id token.IdempotencyKey) error {
	if err := (token.Write{Resource: resource, Token: 1, IdempotencyKey: id}).Validate(); err != nil {
		return err
	}
	if id == "" {
		return fmt.Errorf("%w: no operation id for resource %.64q", token.ErrInvalid, resource)
	}
	return nil
}
