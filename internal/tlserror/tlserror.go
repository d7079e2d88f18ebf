// Package tlserror classifies the errors of package transport about credentials, so that package setting
// can name the variable or flag that is at fault.
package tlserror

import "errors"

// Files names the fields of transport.TLS that a FileError concerns.
type Files string

// The values of Files.
const (
	CA         Files = "CAFile"
	Cert       Files = "CertFile"
	CertAndKey Files = "CertFile and KeyFile"
)

// FileError is a problem with the contents of files.
type FileError struct {
	Files Files
	Err   error
}

func (e *FileError) Error() string { return string(e.Files) + ": " + e.Err.Error() }
func (e *FileError) Unwrap() error { return e.Err }

// Problems with a certificate that another setting may have caused.
var (
	ErrCluster   = errors.New("wrong cluster name")
	ErrMapping   = errors.New("identity mapping")
	ErrNoMapping = errors.New("DNS or SPIFFE names need an identity mapping")
)
