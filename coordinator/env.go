package coordinator

import (
	"context"
	"log/slog"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/transport"
)

// ClientConfigFromEnv returns the configuration for [Connect] that the environment describes. It
// reads the same variables as palisadectl:
//
//	PALISADE_ENDPOINTS=10.0.0.1:7400,10.0.0.2:7400
//	PALISADE_CACERT=certs/ca.pem
//	PALISADE_CERT=certs/client-worker.pem
//	PALISADE_KEY=certs/client-worker.key
//
// PALISADE_CLUSTER defaults to the name in the certificate. Every other field that holds data has
// a variable too, such as PALISADE_TTL; docs/configuration.md lists them. An empty variable counts
// as unset. Logger is slog.Default(), which also gets a warning for each unknown variable that
// begins with PALISADE_.
//
// ClientConfigFromEnv reads the certificate files, and makes all checks that Connect makes. The
// error wraps [ErrInvalid], and lists every problem with the name of its variable.
func ClientConfigFromEnv() (ClientConfig, error) {
	setting.WarnOfUnknownVariables(slog.Default())
	env := setting.Environment()
	cfg := readClientConfig(context.Background(), env)
	if err := problems(env.Problems).err("ClientConfigFromEnv"); err != nil {
		return ClientConfig{}, err
	}
	cfg.Logger = slog.Default()
	return cfg, nil
}

func init() {
	bridge.ReadClientConfig = readClientConfig
	bridge.ReadCommonConfig = readCommonConfig
	bridge.ValidateCommonConfig = func(cfg ClientConfig, check *setting.Checker, m bridge.Member) ClientConfig {
		cfg = cfg.withDefaults()
		cfg.validateCommon(check, m.ElectionTimeout, m.MaxTTL)
		return cfg
	}
}

// readClientConfig implements bridge.ReadClientConfig.
func readClientConfig(ctx context.Context, env *setting.Env) ClientConfig {
	cfg := readCommonConfig(env)
	cfg.Seeds = env.List(setting.Seeds)
	cfg.Name = env.String(setting.Name)
	cfg.Instance = env.String(setting.Instance)
	cfg.TLS = env.TLS()
	if cfg.Cluster == "" {
		cfg.Cluster = certifiedCluster(ctx, env, cfg.TLS)
	}
	complete := cfg.withDefaults()
	complete.validateCommon(&env.Checker, protocol.MinElectionTimeout, protocol.MaxTTL)
	complete.validate(ctx, &env.Checker)
	return cfg
}

// certifiedCluster returns the cluster name in a client's certificate. If there is none, it leaves a
// problem in env that says why.
func certifiedCluster(ctx context.Context, env *setting.Env, tls transport.TLS) string {
	switch {
	case tls == transport.Insecure:
		env.Rejectf(setting.Cluster, "%v requires %v: set it to the cluster's name", setting.Insecure, setting.Cluster)
	case tls.Mapper != nil:
		env.Rejectf(setting.Cluster, "name rules require %v: set it to the cluster's name", setting.Cluster)
	case env.Known(setting.Cert):
		id, err := tls.ClientIdentity(ctx, "")
		if err == nil {
			return id.Cluster
		}
		env.AddTLS(err)
	}
	env.MarkUnknown(setting.Cluster)
	return ""
}

// readCommonConfig implements bridge.ReadCommonConfig.
func readCommonConfig(env *setting.Env) ClientConfig {
	return ClientConfig{
		Cluster: env.String(setting.Cluster),
		TTL:     env.Duration(setting.TTL),
		Limits: Limits{
			MaxKeys:       env.NonzeroInt(setting.MaxKeys),
			MaxWaiters:    env.NonzeroInt(setting.MaxWaiters),
			MaxRequests:   env.NonzeroInt(setting.MaxRequests),
			MaxCachedKeys: env.NonzeroInt(setting.MaxCachedKeys),
		},
	}
}
