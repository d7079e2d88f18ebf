// Package transport configures mutual TLS between the members and clients of a Palisade cluster.
//
// Every process needs a certificate, its private key, and the certificates of the CAs that it
// trusts. Name their PEM files in the TLS field of member.Config or coordinator.ClientConfig:
//
//	cfg.TLS = transport.TLS{CAFile: "ca.pem", CertFile: "member.pem", KeyFile: "member.key"}
//
// The command "palisadectl certs" creates these files, and so does package
// [github.com/palisade-go/palisade/transport/certs]. For development, [Insecure] turns TLS off.
//
// # Identities
//
// A certificate gives its holder an [Identity], which has one of three roles. By default, the
// identity is a URI among the certificate's subject alternative names (SANs). For a cluster named
// "ledger":
//
//	palisade://ledger/member         a member; all members may share one certificate
//	palisade://ledger/client/worker  the client "worker"
//	palisade://ledger/admin/alice    the administrator "alice"
//
// If your CA cannot issue such URIs, set TLS.Mapper. [DNSMapper] assigns the roles by DNS name,
// [SPIFFEMapper] by SPIFFE ID, and a [MapperFunc] by any rule that you write:
//
//	cfg.TLS.Mapper = transport.DNSMapper(transport.NameRules{
//		Members: []string{"ledger-{name}.example.com"},
//		Clients: []string{"{name}.apps.example.com"},
//	})
//
// # Credentials without files
//
// Set TLS.Source instead of the three files. [ParseCredentials] returns a [Source] for PEM text
// that never changes. A [SourceFunc] can fetch the current credentials, as from a secret store.
//
// # Rotation
//
// To rotate a certificate or a CA, replace the files, or return new credentials from the Source.
// The process loads them within 15 seconds, and needs no restart. If they are invalid, it logs a
// warning and keeps the previous ones. It also warns before a certificate expires; see [Expiry].
//
// See [Security] for what each role may do. [Withdrawing a certificate] has the steps of a CA
// rotation.
//
// [Security]: https://github.com/palisade-go/palisade/blob/main/docs/operations/security.md
// [Withdrawing a certificate]: https://github.com/palisade-go/palisade/blob/main/docs/runbooks/cluster.md#withdrawing-a-certificate
package transport
