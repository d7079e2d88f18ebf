package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/transport"
)

// flagOf returns the global flag for s, such as --member-names for PALISADE_MEMBER_NAMES, or nil.
func (c *cli) flagOf(s setting.Setting) *pflag.Flag {
	name := strings.TrimPrefix(s.Variable, setting.Prefix)
	return c.flags.Lookup(strings.ToLower(strings.ReplaceAll(name, "_", "-")))
}

// settingValue returns the value of a global flag, or else of its variable. It ignores the other
// variables, such as PALISADE_NAME, which belong to an application that shares the environment.
func (c *cli) settingValue(s setting.Setting) string {
	flag := c.flagOf(s)
	if flag == nil {
		return ""
	}
	if !flag.Changed {
		if s == setting.Seeds && !setting.Environment().IsSet(s) {
			return memberEndpoints()
		}
		return os.Getenv(s.Variable)
	}
	if list, ok := flag.Value.(pflag.SliceValue); ok {
		return strings.Join(list.GetSlice(), ",")
	}
	return flag.Value.String()
}

// memberEndpoints returns the members' addresses if palisadectl runs in the environment of one.
func memberEndpoints() string {
	return setting.Environment().Raw(setting.MemberSeeds)
}

// settingName returns the flag or the variable that supplied s, or both if neither did.
func (c *cli) settingName(s setting.Setting) string {
	flag := c.flagOf(s)
	switch {
	case flag == nil:
		return s.Variable
	case flag.Changed:
		return "--" + flag.Name
	case setting.Environment().IsSet(s):
		return s.Variable
	case s == setting.Seeds && memberEndpoints() != "":
		return setting.MemberSeeds.Variable
	}
	return "--" + flag.Name + " (" + s.Variable + ")"
}

// readGlobalFlags sets the fields of c that commands need even without a connection.
func (c *cli) readGlobalFlags() error {
	env := setting.NewEnv(c.settingValue, c.settingName)
	c.cluster = env.String(setting.Cluster)
	c.output = cmp.Or(env.String(setting.Output), c.output)
	if c.output != "table" && c.output != "json" {
		env.Addf("%v is %q: must be table or json", setting.Output, c.output)
	}
	c.timeout = cmp.Or(env.Duration(setting.CommandTimeout), c.timeout)
	if c.timeout < 0 {
		env.Addf("%v is %v: must be positive", setting.CommandTimeout, c.timeout)
	}
	return errors.Join(env.Problems...)
}

// opener reads the settings as coordinator.ClientConfigFromEnv does, but from flags as well.
var opener = bridge.DefaultOpener.(bridge.Opener[coordinator.ClientConfig, *coordinator.Coordinator])

// clientConfig returns the configuration that the global flags and their variables describe.
func (c *cli) clientConfig(ctx context.Context) (coordinator.ClientConfig, error) {
	env := setting.NewEnv(c.settingValue, c.settingName)
	cfg := opener.ReadClient(ctx, env)
	if err := errors.Join(env.Problems...); err != nil {
		if c.usesCertificateOfMember() {
			err = fmt.Errorf("%w\na member's certificate does not work here; if this is one, pass an administrator's with --cert and --key", err)
		}
		return coordinator.ClientConfig{}, exitf(exitUsage, "%v", err)
	}
	cfg.Logger = slog.New(slog.DiscardHandler) // the commands report their own errors
	if cfg.TLS == transport.Insecure {
		cfg.Name = "palisadectl"
	}
	return cfg, nil
}

// usesCertificateOfMember reports whether the certificate comes from the variables of a member.
func (c *cli) usesCertificateOfMember() bool {
	fromVariable := !c.flagOf(setting.Cert).Changed && setting.Environment().IsSet(setting.Cert)
	return fromVariable && memberEndpoints() != ""
}

// hasEndpoints reports whether a flag or a variable says where the cluster is.
func (c *cli) hasEndpoints() bool { return c.settingValue(setting.Seeds) != "" }
