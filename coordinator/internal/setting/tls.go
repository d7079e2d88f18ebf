package setting

import (
	"os"
	"regexp"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/transport"
)

// Certificates lists the TLS files and the name rules.
var Certificates = []Setting{CACert, Cert, Key, MemberNames, ClientNames, AdminNames}

// TLS returns transport.Insecure, or the three files with any name rules. It checks that the files
// can be opened, and leaves their contents to package netstream. After any problem, the value of
// Cert is unknown.
func (e *Env) TLS() transport.TLS {
	insecure := e.Bool(Insecure)
	set := e.NamesOfSet(Certificates...)
	switch {
	case insecure && len(set) > 0:
		e.Rejectf(Cert, "%v cannot be combined with %s: unset one or the other", Insecure, strings.Join(set, ", "))
		return transport.TLS{}
	case insecure:
		return transport.Insecure
	case len(set) == 0:
		e.Addf("TLS is not configured: set %v, %v and %v, or set %v to true if the cluster does not use TLS", CACert, Cert, Key, Insecure)
		e.MarkUnknown(Cert)
		return transport.TLS{}
	}

	before := len(e.Problems)
	e.checkFile(CACert)
	e.checkFile(Cert)
	e.checkFile(Key)
	mapper := e.mapper()
	if len(e.Problems) > before {
		e.MarkUnknown(Cert)
	}
	return transport.TLS{CAFile: e.Path(CACert), CertFile: e.Path(Cert), KeyFile: e.Path(Key), Mapper: mapper}
}

// base64Line matches part of any private key in base64. The shortest, for Ed25519, has 64
// characters.
var base64Line = regexp.MustCompile(`[A-Za-z0-9+/]{60}`)

// checkFile adds a problem unless s names a file that this process can read.
func (e *Env) checkFile(s Setting) {
	const pemStart, pemStartInBase64 = "-----BEGIN", "LS0tLS1CRUdJT"
	const advice = "set it to the path of a PEM file that this process can read"
	path := e.Path(s)
	info, statErr := os.Stat(path)
	switch {
	case path == "":
		e.Addf("%v is missing: set it to the path of a PEM file; TLS needs a CA, a certificate and a key", s)
	case strings.Contains(path, pemStart) || strings.HasPrefix(path, pemStartInBase64):
		// The error of os.Open would quote the value, and so put a private key into a log.
		e.Addf("%v holds the contents of a PEM file: set it to the file's path", s)
	case statErr != nil && base64Line.MatchString(path):
		e.Addf("%v names no file that this process can find, and is not shown because it may be an encoded key: set it to the path of a PEM file", s)
	case statErr == nil && !info.Mode().IsRegular():
		// Opening a pipe can block forever, and its contents could not be read again for a reload.
		e.Addf("%v: %s is not a regular file; %s", s, path, advice)
	default:
		if err := checkReadable(path); err != nil {
			e.Addf("%v: %w; %s", s, err, advice)
		}
	}
}

func checkReadable(path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	return file.Close()
}

// mapper returns the Mapper for the name rules, or nil if there are none.
func (e *Env) mapper() transport.Mapper {
	rules := transport.NameRules{Members: e.List(MemberNames), Clients: e.List(ClientNames), Admins: e.List(AdminNames)}
	all := slices.Concat(rules.Members, rules.Clients, rules.Admins)
	if len(all) == 0 {
		return nil
	}
	if len(rules.Members) == 0 {
		e.Addf("%v is missing: with any name rules, it must describe the members' certificates, as in node-{name}.example.com", MemberNames)
		return nil
	}
	newMapper := transport.DNSMapper
	if slices.ContainsFunc(all, func(rule string) bool { return strings.Contains(rule, "spiffe://") }) {
		newMapper = transport.SPIFFEMapper
	}
	// Validate reports the rules of all roles together. To tell which variable is wrong, check the
	// members' rules, which are required, and then each other list together with them.
	check := func(s Setting, rules transport.NameRules) bool {
		err := transport.TLS{Source: transport.Credentials{}, Mapper: newMapper(rules)}.Validate()
		if err != nil {
			e.Addf("%v: %w", s, err)
		}
		return err == nil
	}
	if check(MemberNames, transport.NameRules{Members: rules.Members}) {
		check(ClientNames, transport.NameRules{Members: rules.Members, Clients: rules.Clients})
		check(AdminNames, transport.NameRules{Members: rules.Members, Admins: rules.Admins})
	}
	return newMapper(rules)
}
