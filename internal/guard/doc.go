// Package guard holds what the guards under token share: a mutex for each resource, the validation
// of arguments, the backoff, and the errors of a write whose outcome is unknown.
package guard
