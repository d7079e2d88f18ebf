// Package wire defines the messages with which a process uses the replicas of a member.
// Package remote is the process's end of a connection, and package relay is the member's.
//
// The process sends a Hello in the transport's handshake, and the member replies with a Welcome.
// From then on, each frame from the process holds one Request, and each frame from the member holds
// one or more Responses.
//
// A failed proposal is not reported. The process resends when it learns of a new
// leader, or after a timeout. Faster retries by thousands of clients would slow down
// the election that they are waiting for.
//
// Every query and admin request gets one response, even if it is canceled. A process can thus tell
// a member that waits for a quorum from one that has stopped serving the connection.
// A ping is answered without any waiting, and shows only that the member is running.
//
// Responses are numbered and never dropped, because a session must see all its
// events (see protocol.Fanout). A member that cannot buffer a response closes the
// connection, and the process attaches again.
//
// # Encoding
//
// A struct is a CBOR map with integer keys, and fields with zero values are omitted. Every field of
// every type in a message has a tag of the form
//
//	`cbor:"1,keyasint,omitzero"`
//
// That includes the types of packages protocol, statemachine and catalog. Go names may change. A
// key, its type and the meaning of its values may not, and the key of a removed field is not
// reused. So a gap in the keys must not be filled, because an earlier build may have used that key.
// A new field takes a key above all that its struct has ever had.
//
// # Compatibility
//
// A release that changes a message increments protocol.Version. It must still speak the version
// before, so that processes can be upgraded one at a time and in any order. A stream uses the lower
// version of its two sides, which netstream.Stream.Version returns. The transport rejects peers
// that are further apart. These changes are possible:
//
//	Addition                        The newer side          An older side that gets it
//	field in a Hello or Welcome     always sends it         ignores it
//	informative field in a Response may always send it      ignores it
//	field in a Request, or an Op    checks the version      refuses the request
//	Event                           checks the version      closes the connection
//	value of an enumeration         checks the version      cannot detect it
//
// "Checks the version" means that the newer side uses the addition only if the stream's version
// has it. Otherwise it does without, or fails the caller's request with an error that asks for an
// upgrade. The same applies to any field of a Response that would be unsafe to ignore. A zero value
// must always mean what the version before did, because that is what its messages decode to.
//
// A member never ignores part of a request. Suppose that a later version lets a revocation name a
// condition, and a client sends one to an older member by mistake. If the member skipped the
// unknown field, it would revoke a lease that the operator meant to keep. So it answers a request
// with an unknown field or Op with [ErrUnsupported], and keeps the connection. If the request has
// no ID, no answer is possible, and the member closes the connection instead.
//
// The reports of package gossip and the handshake of a Raft stream follow the rule for
// Responses. Batches and the catalog are stored, and older members would drop a new field when they
// store them. Additions to those must wait for statemachine.Version to rise instead.
package wire
