// Package guard holds what the guards under token share: a mutex for each resource, the validation
// of arguments, and the statements and error handling of sqlfence and pgxfence.
package guard
