package member

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"regexp"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
)

// hostname is replaced by tests.
var hostname = os.Hostname

// ConfigFromEnv returns the configuration for [Open] that the environment describes. For local
// development, set only PALISADE_DEVELOPMENT=true. A member of a cluster needs a directory, its
// kind of storage, the cluster's name, seeds and TLS:
//
//	PALISADE_DIR=/var/lib/palisade
//	PALISADE_STORAGE=persistent
//	PALISADE_CLUSTER=ledger
//	PALISADE_SEEDS=ledger:7400
//	PALISADE_CACERT=certs/ca.pem
//	PALISADE_CERT=certs/member.pem
//	PALISADE_KEY=certs/member.key
//
// Every other field that holds data has a variable too, such as PALISADE_ZONE or PALISADE_MAX_TTL;
// the [configuration reference] lists them. An empty variable counts as unset, and one with a
// comment or quotes is invalid. Logger is slog.Default().
//
// Any other variable that begins with PALISADE_, in any letter case, is invalid, because it may be
// a misspelled setting. The exceptions are the variables of clients and of palisadectl, and those
// that Kubernetes sets for a Service, such as PALISADE_SERVICE_HOST.
//
// ConfigFromEnv reads the certificate files, and checks the configuration as Open does. The error
// wraps [coordinator.ErrInvalid], and lists every problem with the name of its variable.
//
// [configuration reference]: https://github.com/palisade-go/palisade/blob/main/docs/reference/configuration.md
func ConfigFromEnv() (Config, error) {
	logger := slog.Default()
	env := setting.Environment()
	env.CheckUnknownVariables()
	common := opener.ReadCommon(env)
	cfg := Config{
		Development:     env.Bool(setting.Development),
		Dir:             readDir(env),
		Storage:         Storage(env.String(setting.Storage)),
		Cluster:         common.Cluster,
		ReplaceAfter:    env.Duration(setting.ReplaceAfter),
		Name:            env.String(setting.Name),
		Listen:          env.String(setting.Listen),
		Size:            env.NonzeroInt(setting.Size),
		Advertise:       env.String(setting.Advertise),
		Groups:          env.NonzeroInt(setting.Groups),
		Replicas:        env.Int(setting.Replicas),
		Zone:            env.String(setting.Zone),
		MaxTTL:          env.Duration(setting.MaxTTL),
		TTL:             common.TTL,
		ElectionTimeout: env.Duration(setting.ElectionTimeout),
		Limits:          common.Limits,
		PolicyFile:      env.Path(setting.PolicyFile),
		ClientLimits: ClientLimits{
			MaxConnections: env.NonzeroInt(setting.MaxClientConnections),
			MaxSessions:    env.NonzeroInt(setting.MaxClientSessions),
			MaxBytes:       env.Bytes(setting.MaxClientBytes),
			MaxWatches:     env.NonzeroInt(setting.MaxClientWatches),
		},
		Logger: logger,
	}
	cfg.readNetwork(env)
	if _, present := os.LookupEnv(setting.Zone.Variable); present && cfg.Zone == "" && cfg.hasSeeds() {
		logger.Warn("PALISADE_ZONE is empty, so this member counts as a zone of its own; " +
			"a pod has its node's zone label only if the Kubernetes cluster copies it")
	}

	complete := cfg.withDefaults()
	opener.ValidateCommon(complete.common(), &env.Checker, cfg.networkedElectionTimeout(), complete.MaxTTL)
	complete.check(&env.Checker)
	if len(env.Problems) > 0 {
		return Config{}, invalidError("ConfigFromEnv", env.Problems)
	}
	return cfg, nil
}

func invalidError(op string, problems []error) error {
	err := fmt.Errorf("%w: %w", coordinator.ErrInvalid, errors.Join(problems...))
	return &coordinator.Error{Op: op, Outcome: coordinator.OutcomeNotApplied, Err: err}
}

// shellSyntax matches a path with a quote, a tilde or a variable that nothing has expanded.
var shellSyntax = regexp.MustCompile(`^["'~$]|\$[({]|/\$[A-Z_]+(/|$)`)

func readDir(env *setting.Env) string {
	dir := env.Raw(setting.Dir)
	info, err := os.Stat(dir)
	_, syntax := setting.CutShellSyntax(os.Getenv(setting.Dir.Variable))
	if syntax == "" && shellSyntax.MatchString(dir) {
		syntax = "a quote, a tilde or a variable"
	}
	switch {
	case syntax != "":
		// For example, docker run --env-file keeps comments and quotes. Open would create a
		// directory with that name outside the volume, and the data would be lost with the
		// container.
		advice := "set it to a plain path"
		if err == nil {
			// With only a corrected path, the member would start without the data in there.
			advice = "a directory of that name exists, so move it to the intended path first, and then " + advice
		}
		env.Addf("%v is %.256q, with %s that no shell has handled: %s", setting.Dir, dir, syntax, advice)
	case errors.Is(err, fs.ErrNotExist): // Open creates it
	case err != nil:
		env.Addf("%v: %w; set it to a directory that this process can write", setting.Dir, err)
	case !info.IsDir():
		env.Addf("%v is %q, which is a file: set it to a directory on a local disk", setting.Dir, dir)
	}
	return dir
}

// readNetwork sets Seeds and TLS.
func (c *Config) readNetwork(env *setting.Env) {
	if c.Development {
		checkDevelopmentEnv(env)
		return
	}
	if !env.IsSet(setting.MemberSeeds) {
		c.checkSingleNode(env)
		return
	}
	c.Seeds = env.List(setting.MemberSeeds)
	if len(c.Seeds) == 0 {
		env.Rejectf(setting.MemberSeeds, "%v lists no address: set it to host:port", setting.MemberSeeds)
	}
	c.TLS = env.TLS()
	if c.Cluster == "" {
		env.Rejectf(setting.Cluster, "%v is missing: set it to the cluster's name, which is also in the certificates", setting.Cluster)
	}
}

// checkSingleNode checks an environment that has no seeds. Suppose that a container image sets
// PALISADE_SIZE=1 as a default, and is deployed three times with a misspelled PALISADE_SEEDS.
// All three would grant the same key. So the variables that only make sense with seeds are errors
// here.
func (c *Config) checkSingleNode(env *setting.Env) {
	needSeeds := env.NamesOfSet(setting.Listen, setting.Seeds)
	needSeeds = append(needSeeds, env.NamesOfSet(setting.Certificates...)...)
	if env.Bool(setting.Insecure) {
		needSeeds = append(needSeeds, setting.Insecure.Variable)
	}
	if c.Replicas != 0 {
		needSeeds = append(needSeeds, setting.Replicas.Variable)
	}
	if len(needSeeds) > 0 {
		env.Rejectf(setting.MemberSeeds, "%v is missing: set it, or unset %s to run a single node without a network",
			setting.MemberSeeds, strings.Join(needSeeds, ", "))
	}
}
