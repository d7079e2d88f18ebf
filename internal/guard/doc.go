// Package guard holds what the guards under token share: a mutex for each resource, the validation
// of arguments, and the errors of a context that is done.
package guard
