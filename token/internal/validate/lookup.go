// Package validate checks the names by which a guard is asked about something without a
// write.
package validate

import (
	"fmt"

	"github.com/palisade-go/palisade/token"
)

// CheckResource returns token.ErrInvalid for what can't be the name of a resource.
func CheckResource(resource string) error {
	return token.Write{Resource: resource, Token: 1}.Check()
}

// CheckOperation returns token.ErrInvalid for what can't be the name of a resource or the id
// of an operation. No id is none.
func CheckOperation(resource string, id token.Operation) error {
	if err := (token.Write{Resource: resource, Token: 1, Operation: id}).Check(); err != nil {
		return err
	}
	if id == "" {
		return fmt.Errorf("%w: no operation id for resource %.64q", token.ErrInvalid, resource)
	}
	return nil
}
