// Package transport carries frames between Palisade nodes and clients, over TCP with
// mutual TLS or in memory. It is independent of Raft and of the lock protocol.
//
// Most applications only use [TLS] or [Insecure], to configure a coordinator.
// Tests can use [Memory] to run a cluster in one process and inject faults.
//
// # Delivery guarantees
//
// A [Conn] is a one-way connection from a dialer to a listener. A frame is the
// payload of one Send call. Every [Network] provides the following guarantees,
// which package transporttest checks:
//
//  1. Frames on a connection arrive unchanged, in order and at most once. If a
//     frame is lost, the connection breaks and all later frames are lost too.
//  2. A broken connection stays broken. Send eventually returns an error, and the
//     caller must dial again. The error does not indicate which earlier frames
//     arrived. The receiver is not notified.
//  3. Receive is called sequentially for each connection. A handler that blocks
//     delays only that connection.
//  4. A connection buffers at most 2*[MaxFrameBytes] bytes, excluding socket
//     buffers. Send blocks while the buffer is full.
//  5. Closing a connection still delivers its buffered frames. Closing a listener
//     breaks its connections, discards their frames and waits for running Receive
//     calls.
//  6. No frame is delivered until both endpoints have accepted the handshake. The
//     listener checks the protocol version and the cluster ID, then calls
//     [Endpoint.Admit]; the dialer then does the same. Both sides learn the code
//     and reason of a rejection.
//
// # TCP handshake
//
//	dialer                          listener
//	   | TLS 1.3 or plaintext preface   |
//	   |------------------------------->|
//	   | hello                          |
//	   |------------------------------->|  checks certificate, version,
//	   |                   hello, reply |  cluster ID, Admit, connection limit
//	   |<-------------------------------|
//	   | reply                          |
//	   |------------------------------->|
//	   | frames                         |
//	   |------------------------------->|
//
// A side that rejects the handshake sends nothing after its reply. A listener
// that rejects before reading a valid hello omits its own hello.
//
// A node is authenticated by its certificate (see [NodeURI] and [Mapper]),
// which must match the configured cluster name and the node ID in its hello.
// Addresses are not verified.
//
// # Streams
//
// A [Stream] is a duplex connection to the same listener. Clients and nodes open
// streams with [NewDialer] or [Memory.Dialer], and [Endpoint.Serve] handles them.
// The handshake takes one round trip after TLS: the dialer sends its [Identity],
// and the listener answers with its own or with a rejection. Each side checks the
// cluster name and that the certificate matches the identity. The dialer also
// checks that the listener is a node, and disconnects if a check fails. A client
// or admin certificate (see [ClientURI] and [AdminURI]) is accepted only for
// dialing streams.
//
// # Resource limits
//
// Unauthenticated peers can consume only bounded resources. A listener allows one
// pending handshake for every four descriptors in RLIMIT_NOFILE, at least 128 and
// at most 4096, and evicts the oldest one from the busiest source when more arrive.
// Each is limited to [TCPConfig.HandshakeTimeout] and to 32 KiB of TLS handshake
// messages, including certificates. Frame buffers grow as data arrives, regardless
// of the declared length.
//
// For streams, a listener runs at most GOMAXPROCS/2 (at least one) TLS key
// exchanges at once, and a process runs at most 32 dials to one address at once.
// A dial that queues for half of the handshake timeout fails with [ErrUnreachable]
// and should be retried with backoff. Raft and snapshot connections do not queue.
//
// # Wire format
//
// Integers are big-endian. An incompatible change requires new ALPN protocol
// names and a new preface.
//
// With TLS, ALPN selects the connection type: palisade-messages/1, palisade-chunks/1
// or, for a stream, palisade-client/1. Without TLS, the dialer sends a preface:
//
//	+----------------+----------+
//	| "palisade"     | kind     |   kind: 1 Raft, 2 snapshot, 3 stream
//	| 8 bytes        | 1 byte   |
//	+----------------+----------+
//
// The rest of the connection consists of frames. The checksum is the CRC-32C of the
// length and the payload. The payload is limited to 4096 bytes during the
// handshake and to MaxFrameBytes afterwards:
//
//	+----------+----------+------------------+
//	| length n | checksum | payload          |
//	| 4 bytes  | 4 bytes  | n bytes          |
//	+----------+----------+------------------+
//
// The payload of a hello is:
//
//	+--------+--------+----------+---------+-----------+
//	| 0x01   | format | cluster  | node    | directory |
//	| 1 byte | 1 byte | 32 bytes | 8 bytes | 16 bytes  |
//	+--------+--------+----------+---------+-----------+
//	+-------------+----------+---------+---------+--------+
//	| incarnation | boot ID  | lowest  | highest | fields |
//	| 8 bytes     | 16 bytes | 2 bytes | 2 bytes |        |
//	+-------------+----------+---------+---------+--------+
//
// The format must be 1. Cluster, node, directory, incarnation and boot ID must be
// nonzero. The protocol versions must satisfy 1 <= lowest <= highest. Fields
// follow in strictly increasing tag order:
//
//	+---------+----------+---------+
//	| tag     | length n | value   |
//	| 2 bytes | 2 bytes  | n bytes |
//	+---------+----------+---------+
//
//	tag     value
//	0x0001  dialer's address, 1 to 512 bytes of UTF-8; sent only by the dialer
//
// Unknown tags below 0x8000 are ignored. Any other unknown tag causes a
// rejection, so later versions can add both optional and mandatory fields.
//
// The payload of an identity has either a nonzero node or a client name. An
// administrator's starts with 0x04 instead of 0x03:
//
//	+--------+---------+----------+--------------+-------------+
//	| 0x03   | node    | length n | cluster name | client name |
//	| 1 byte | 8 bytes | 2 bytes  | n bytes      |             |
//	+--------+---------+----------+--------------+-------------+
//
// The payload of a reply is a [Code] and up to [MaxReasonBytes] bytes of
// printable UTF-8. Code 0 accepts the handshake and has no reason:
//
//	+--------+---------+--------+
//	| 0x02   | code    | reason |
//	| 1 byte | 2 bytes |        |
//	+--------+---------+--------+
package transport
