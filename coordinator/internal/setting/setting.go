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
	"io/fs"
	"slices"

	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

// Prefix begins the name of every environment variable.
const Prefix = "PALISADE_"

// A Setting is one value of a configuration.
type Setting struct {
	Field    string // path in member.Config or coordinator.ClientConfig, or "" if there is none
	Variable string
}

// All lists every setting. docs/reference/configuration.md describes them.
var All []Setting

func define(field, variable string) Setting {
	s := Setting{Field: field, Variable: Prefix + variable}
	All = append(All, s)
	return s
}

// Settings of members and clients.
var (
	Cluster     = define("Cluster", "CLUSTER")
	CACert      = define("TLS.CAFile", "CACERT")
	Cert        = define("TLS.CertFile", "CERT")
	Key         = define("TLS.KeyFile", "KEY")
	Insecure    = define("", "INSECURE")
	MemberNames = define("TLS.Mapper", "MEMBER_NAMES")
	ClientNames = define("TLS.Mapper", "CLIENT_NAMES")
	AdminNames  = define("TLS.Mapper", "ADMIN_NAMES")
	TTL         = define("TTL", "TTL")
	MaxKeys     = define("Limits.MaxKeys", "MAX_KEYS")
	MaxWaiters  = define("Limits.MaxWaiters", "MAX_WAITERS")
	MaxRequests = define("Limits.MaxRequests", "MAX_REQUESTS")
)

// Settings of members.
var (
	Development          = define("Development", "DEVELOPMENT")
	Dir                  = define("Dir", "DIR")
	Storage              = define("Storage", "STORAGE")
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
	PolicyFile           = define("PolicyFile", "POLICY_FILE")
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
	// unknown holds the settings whose intended value is not known, for example because it could
	// not be parsed. Their fields are zero, and a problem with that zero would only mislead.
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
		switch arg := arg.(type) {
		case Setting:
			named[i] = c.Name(arg)
		case *fs.PathError: // the path is a setting's value, which may be of any length
			named[i] = &fs.PathError{Op: arg.Op, Path: fmt.Sprintf("%.256s", arg.Path), Err: arg.Err}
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

// Rejectf is like Addf for a problem that leaves the value of s unknown. It never drops the
// problem.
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

// AddTLS adds an error of package netstream about the credentials, unless it is nil. It names the
// settings that may be at fault.
func (c *Checker) AddTLS(err error) {
	add := func(format string, args ...any) { c.add(format, args) }
	var file *transport.FileError
	switch {
	case err == nil:
	case c.name == nil && errors.Is(err, netstream.ErrNoMapping):
		add("%w: set %v", err, MemberNames)
	case c.name == nil || !errors.As(err, &file): // err names the fields
		add("%w", err)
	case file.Fields == "CAFile":
		add("%v: %w", CACert, file.Err)
	case file.Fields == "CertFile and KeyFile":
		add("%v and %v: %w", Cert, Key, file.Err)
	case errors.Is(err, netstream.ErrMapping):
		add("%v does not fit %v, %v and %v: %w", Cert, MemberNames, ClientNames, AdminNames, file.Err)
	case errors.Is(err, netstream.ErrNoMapping):
		add("%v: %w: set %v, and %v or %v", Cert, file.Err, MemberNames, ClientNames, AdminNames)
	case errors.Is(err, netstream.ErrWrongCluster):
		add("%v: %w; check %v", Cert, file.Err, Cluster)
	default:
		add("%v: %w", Cert, file.Err)
	}
}
