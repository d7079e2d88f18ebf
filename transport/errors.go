package transport

import "errors"

var (
	// ErrInvalid indicates an invalid argument or configuration.
	ErrInvalid = errors.New("transport: invalid argument")
	// ErrAddressInUse indicates that a member's listen address is taken.
	ErrAddressInUse = errors.New("transport: address in use")
)

// FileError reports a problem with the contents of the files of a [TLS].
type FileError struct {
	// Fields names the fields at fault: "CAFile", "CertFile" or "CertFile and KeyFile".
	Fields string
	Err    error
}

// Error implements the error interface.
func (e *FileError) Error() string { return e.Fields + ": " + e.Err.Error() }

// Unwrap returns e.Err.
func (e *FileError) Unwrap() error { return e.Err }
