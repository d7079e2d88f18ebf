package partition

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/callstream"
	"github.com/palisade-go/palisade/token"
)

// maxErrorBytes is the length at which the text of an error is cut.
const maxErrorBytes = 4 << 10

// failf returns an answer that has a status and a formatted text.
func failf(status callstream.Status, format string, args ...any) callstream.Answer {
	text := fmt.Sprintf(format, args...)
	if len(text) > maxErrorBytes {
		text = strings.ToValidUTF8(text[:maxErrorBytes], "") + "..."
	}
	return callstream.Answer{Status: status, Text: text}
}

// tokenErrors are known to every Service. Their texts are part of the wire format.
var tokenErrors = []error{
	token.ErrInvalid, token.ErrStale, token.ErrIdempotencyKeyReused, token.ErrExhausted, token.ErrFenceChanged,
}

// knownErrors holds the errors of handlers that a caller recognizes, by their texts.
type knownErrors map[string]error

func newKnownErrors(configured []error) (knownErrors, error) {
	known := knownErrors{}
	for _, err := range slices.Concat(tokenErrors, configured) {
		if err == nil {
			return nil, invalidf("Errors contains nil")
		}
		if errors.Is(err, ErrNotRun) || errors.Is(err, ErrNoOwner) || errors.Is(err, ErrNotOwner) {
			return nil, invalidf("Errors contains %q, which would report a call that has run as one that has not: remove it", err)
		}
		if other := known[err.Error()]; other != nil && !errors.Is(err, other) {
			return nil, invalidf("Errors has two errors with the text %q: change one of them", err)
		}
		known[err.Error()] = err
	}
	return known, nil
}

// answerOf returns the answer to a call whose handler has returned err.
func (k knownErrors) answerOf(err error) callstream.Answer {
	status := callstream.StatusUnknown
	if isUnchanged(err) && !errors.Is(err, token.ErrUnknownOutcome) {
		status = callstream.StatusUnchanged
	}
	answer := failf(status, "%v", err)
	for text, target := range k {
		if errors.Is(err, target) {
			answer.Matches = append(answer.Matches, text)
		}
	}
	return answer
}

// notRunReasons has the statuses with which a call has not run, except StatusNotOwner.
var notRunReasons = map[callstream.Status]error{
	callstream.StatusOverloaded: coordinator.ErrLimitExceeded,
	callstream.StatusDenied:     coordinator.ErrPermissionDenied,
	callstream.StatusNoMethod:   errors.ErrUnsupported,
	callstream.StatusInvalid:    coordinator.ErrInvalid,
}

// errorOf returns the error of a call that has got answer.
func (k knownErrors) errorOf(answer callstream.Answer) error {
	if answer.Status == callstream.StatusOK {
		return nil
	}
	if reason := notRunReasons[answer.Status]; reason != nil {
		return notRun(fmt.Errorf("%w: %s", reason, answer.Text))
	}
	err := &ownerError{text: answer.Text}
	for _, text := range answer.Matches {
		if target := k[text]; target != nil {
			err.matches = append(err.matches, target)
		}
	}
	if answer.Status == callstream.StatusUnchanged {
		return err
	}
	return unknownf("%w", err)
}

// An ownerError is an error of the owner, as the caller sees it.
type ownerError struct {
	text    string
	matches []error
}

func (e *ownerError) Error() string { return e.text }

// Is reports the matches. They are not wrapped, so that errors.As cannot find a value whose fields
// are not those of the handler's error.
func (e *ownerError) Is(target error) bool {
	return slices.ContainsFunc(e.matches, func(match error) bool { return errors.Is(match, target) })
}
