// Package setting names the settings of members and clients, reads them from the environment, and
// collects their problems.
//
// A setting has up to three names: a field in Go, an environment variable, and a flag of
// palisadectl. Each rule for its value is written once, and a [Checker] reports a violation under
// the name that the user knows.
package setting

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Prefix begins the name of every environment variable.
const Prefix = "PALISADE_"

// A Setting is one value of a configuration.
type Setting struct {
	Field    string // path in member.Config or coordinator.ClientConfig, or "" if there is none
	Variable string
}

// All lists every setting. docs/configuration.md describes them.
var All []Setting

func define(field, variable string) Setting {
	s := Setting{Field: field, Variable: Prefix + variable}
	All = append(All, s)
	return s
}

// Settings of members and clients.
var (
	Cluster       = define("Cluster", "CLUSTER")
	CACert        = define("TLS.CAFile", "CACERT")
	Cert          = define("TLS.CertFile", "CERT")
	Key           = define("TLS.KeyFile", "KEY")
	Insecure      = define("", "INSECURE")
	MemberNames   = define("TLS.Mapper", "MEMBER_NAMES")
	ClientNames   = define("TLS.Mapper", "CLIENT_NAMES")
	AdminNames    = define("TLS.Mapper", "ADMIN_NAMES")
	TTL           = define("TTL", "TTL")
	MaxKeys       = define("Limits.MaxKeys", "MAX_KEYS")
	MaxWaiters    = define("Limits.MaxWaiters", "MAX_WAITERS")
	MaxRequests   = define("Limits.MaxRequests", "MAX_REQUESTS")
	MaxCachedKeys = define("Limits.MaxCachedKeys", "MAX_CACHED_KEYS")
)

// Settings of members.
var (
	Dir                  = define("Dir", "DIR")
	MemberSeeds          = define("Seeds", "SEEDS")
	ReplaceAfter         = define("ReplaceAfter", "REPLACE_AFTER")
	Size                 = define("Size", "SIZE")
	Listen               = define("Listen", "LISTEN")
	Advertise            = define("Advertise", "ADVERTISE")
	Zone                 = define("Zone", "ZONE")
	Groups               = define("Groups", "GROUPS")
	Replicas             = define("Replicas", "REPLICAS")
	MaxTTL               = define("MaxTTL", "MAX_TTL")
	ElectionTimeout      = define("ElectionTimeout", "ELECTION_TIMEOUT")
	MaxClientConnections = define("ClientLimits.MaxConnections", "MAX_CLIENT_CONNECTIONS")
	MaxClientSessions    = define("ClientLimits.MaxSessions", "MAX_CLIENT_SESSIONS")
	MaxClientBytes       = define("ClientLimits.MaxBytes", "MAX_CLIENT_BYTES")
	MaxClientWatches     = define("ClientLimits.MaxWatches", "MAX_CLIENT_WATCHES")
)

// Settings of clients.
var (
	Seeds    = define("Seeds", "ENDPOINTS")
	Name     = define("Name", "NAME")
	Instance = define("Instance", "INSTANCE")
)

// Settings of palisadectl, and the variables that its run command sets.
var (
	CommandTimeout = define("", "COMMAND_TIMEOUT")
	Output         = define("", "OUTPUT")
	LockKey        = define("", "LOCK_KEY")
	Token          = define("", "TOKEN")
)

// A Checker collects the problems of a configuration, so that they can be reported together. The
// zero value names each setting by its field.
type Checker struct {
	Problems []error

	name func(Setting) string // nil for fields
	// unknown holds the settings whose intended value is not known, for example because it could not
	// be parsed. Their fields are zero, and a problem with that zero would only mislead.
	unknown map[Setting]bool
}

// Addf adds a problem, formatted as by fmt.Errorf. Each argument of type Setting is replaced by its
// name. The problem is dropped if the value of one of these settings is unknown.
func (c *Checker) Addf(format string, args ...any) {
	for _, arg := range args {
		if s, ok := arg.(Setting); ok && c.unknown[s] {
			return
		}
	}
	c.add(format, args)
}

func (c *Checker) add(format string, args []any) {
	named := slices.Clone(args)
	for i, arg := range args {
		if s, ok := arg.(Setting); ok {
			named[i] = c.Name(s)
		}
	}
	c.Problems = append(c.Problems, fmt.Errorf(format, named...))
}

// Positive adds a problem unless n, the value of s, is positive.
func (c *Checker) Positive(s Setting, n int) {
	if n < 1 {
		c.Addf("%v is %d: must be positive", s, n)
	}
}

// Rejectf is like Addf for a problem that leaves the value of s unknown. It never drops the problem.
func (c *Checker) Rejectf(s Setting, format string, args ...any) {
	c.add(format, args)
	c.MarkUnknown(s)
}

// MarkUnknown drops later problems that mention the settings.
func (c *Checker) MarkUnknown(settings ...Setting) {
	if c.unknown == nil {
		c.unknown = map[Setting]bool{}
	}
	for _, s := range settings {
		c.unknown[s] = true
	}
}

// Known reports whether the values of all the settings are known.
func (c *Checker) Known(settings ...Setting) bool {
	return !slices.ContainsFunc(settings, func(s Setting) bool { return c.unknown[s] })
}

// Name returns the name by which the user knows s.
func (c *Checker) Name(s Setting) string {
	if c.name == nil {
		return s.Field
	}
	return c.name(s)
}

// AddTLS adds an error of package transport about the credentials, unless it is nil. That package
// names the fields of transport.TLS, which AddTLS replaces if the user knows other names.
func (c *Checker) AddTLS(err error) {
	if err == nil {
		return
	}
	if c.name != nil {
		terms := strings.NewReplacer(
			"transport: TLS: ", "",
			"transport: invalid argument: ", "",
			"CAFile:", c.Name(CACert)+":",
			"CertFile and KeyFile:", c.Name(Cert)+" and "+c.Name(Key)+":",
			"CertFile: identity mapping:", fmt.Sprintf("%s does not fit %s, %s and %s:", c.Name(Cert), c.Name(MemberNames), c.Name(ClientNames), c.Name(AdminNames)),
			"CertFile:", c.Name(Cert)+":",
			"TLS.Mapper", c.Name(MemberNames)+", and "+c.Name(ClientNames)+" or "+c.Name(AdminNames),
			"wrong cluster name", "wrong cluster name; check "+c.Name(Cluster),
		)
		err = errors.New(terms.Replace(err.Error()))
	}
	c.Problems = append(c.Problems, err)
}
