// Package protocoltest provides members without Raft or disks, and forged messages. It also checks
// the types of messages against the rules of package wire. It is for tests only.
package protocoltest
