// Package access administers a cluster that several services share.
//
// Its unit is the name in a client's certificate. All processes with the same name have the same
// rights. Members, and clients with an admin certificate, may always do everything.
package access
