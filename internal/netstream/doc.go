// Package netstream carries frames between Palisade members and clients, on authenticated
// streams. It is independent of Raft and of the lock protocol.
//
// Package [transport] declares the TLS settings and the identities, which applications see. This
// package loads the credentials, keeps them current and checks those of its peers.
//
// A process has one [Endpoint], which dials and, on a member, listens. Every connection is a
// [Stream]: a duplex sequence of frames over a net.Conn. Frames arrive unchanged, in order and at
// most once. If one is lost, the stream breaks and all later ones are lost too.
//
// # Handshake
//
// Every stream begins with the same handshake. It takes one round trip after those of TCP and TLS:
//
//	dialer                                   listener
//	   | TLS 1.3, or the plaintext preface       |
//	   |<--------------------------------------->|
//	   | hello: identity, version, service, data |
//	   |---------------------------------------->|  checks the cluster name, the certificate
//	   |                                         |  and the version; calls the handler
//	   | hello: identity, version, reply         |
//	   | or a rejection: code, reason            |
//	   |<----------------------------------------|
//
// The data and the reply belong to the service, which thus needs no handshake of its own. The
// dialer sends the data only to a listener whose certificate names a member of its cluster.
//
// Each side checks that the other's certificate names the cluster, the role and any client name in
// its hello; see [transport.Identity.URI] and [transport.Mapper]. Only a member may listen. Node
// IDs and addresses are not verified.
//
// # Liveness
//
// A proxy can keep a connection open, and acknowledge its packets, without forwarding them. So
// TCP cannot tell whether the peer is there. Each side of a stream sends an empty frame every 2
// seconds, and breaks the stream when Receive has waited 6 to 8 seconds for a byte. A Send that
// makes no progress for 30 seconds also breaks it. Progress is seen in units of a TLS record or a
// write, so a stream that carries large frames needs about 3 KiB per second. Clients can be
// thousands, so one sends an empty frame only every 10 seconds, and its peer waits for 30.
//
// # Trust
//
// A stream stays open only while the peer has a certificate that a handshake would accept. It
// breaks about 2 seconds after a certificate in the chain expires, and within a minute after the CA
// leaves the roots or the [transport.Mapper] changes its answer. A stream keeps the certificates of
// its handshake, so the dialer of a long-lived one must replace it in time; see
// [Stream.WaitExpiring].
//
// # Resource limits
//
// Unauthenticated peers can consume only bounded resources. A listener allows one pending handshake
// for every four descriptors in RLIMIT_NOFILE, at least 128 and at most 4096, and drops the oldest
// one from the busiest source when more arrive. Frame buffers grow as data arrives, regardless of
// the declared length, and [Stream.Receive] lets a service count them.
//
// On both sides, a handshake is limited to 5 seconds, 32 KiB of TLS messages and 10 certificates.
// The ClientHello may have 4 KiB, and certificates that lead to no trusted CA 24 KiB when parsed.
// The key exchange is X25519MLKEM768, X25519 or P-256.
//
// A listener computes at most GOMAXPROCS/2 (at least one) TLS handshakes at once, and source
// addresses take turns. A dial that waits for half of its remaining time fails with
// [ErrUnreachable], and should be retried with backoff. Package crypto/x509 checks up to 100
// signatures for one chain, with keys that the peer chooses, so one turn of an attacker can last 60
// ms or more.
//
// A private key that is not of a type of the standard library may be remote. The wait for it does
// not count as computing. At most 256 signatures are pending at once, but their rate is not
// limited.
//
// # Wire format
//
// With TLS, the ALPN protocol is "palisade/1". Without TLS, the dialer first sends that string.
// An incompatible change of this section requires a new one.
//
// The rest of the connection consists of frames. Integers are big-endian. The checksum is the
// CRC-32C of the other three fields:
//
//	+--------+----------+----------+---------+
//	| type   | length n | checksum | payload |
//	| 1 byte | 4 bytes  | 4 bytes  | n bytes |
//	+--------+----------+----------+---------+
//
//	type  name       payload
//	1     hello      a CBOR map; see below
//	2     rejection  a CBOR map: 1 is the [Code], and 2 the reason
//	3     data       the argument of [Stream.Send]
//	4     empty      none
//
// A hello has these keys. Unknown keys are ignored:
//
//	1  cluster name   4  true for an administrator   6  service; only from the dialer
//	2  node ID        5  [Config.Version]            7  the service's data or reply
//	3  client name
package netstream
