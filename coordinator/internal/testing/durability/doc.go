// Package durability tests that a member keeps what it has acknowledged after a power loss or a
// failed file operation. It contains only tests, and they need Linux.
//
// A child process runs a short workload on the production file systems, under package syscallfault.
// From its journal, the test rebuilds the data directories as a power loss would have left them. It
// then starts members on each such image, in its own process and in virtual time.
//
// The nightly tier tests every point in the journal, and the integration tier a sample. The -seed
// flag repeats the choice of points and of surviving data, but not the order of the child's file
// operations.
package durability
