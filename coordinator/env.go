package coordinator

import (
	"context"
	"log/slog"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/internal/netstream"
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
// a variable too, such as PALISADE_TTL; the [configuration reference] lists them. An empty variable
// counts as unset. Logger is slog.Default(), which also gets a warning for each unknown variable
// that begins with PALISADE_.
//
// ClientConfigFromEnv reads the certificate files, and makes all checks that Connect makes. The
// error wraps [ErrInvalid], and lists every problem with the name of its variable.
//
// [configuration reference]: https://github.com/palisade-go/palisade/blob/main/docs/reference/configuration.md
func ClientConfigFromEnv() (ClientConfig, error) {
	setting.WarnOfUnknownVariables(slog.Default())
	env := setting.Environment()
	cfg := opener{}.ReadClient(context.Background(), env)
	if err := problems(env.Problems).err("ClientConfigFromEnv"); err != nil {
		return ClientConfig{}, err
	}
	cfg.Logger = slog.Default()
	return cfg, nil
}

// ReadClient implements bridge.Opener.
func (o opener) ReadClient(ctx context.Context, env *setting.Env) ClientConfig {
	cfg := o.ReadCommon(env)
	cfg.Seeds = env.List(setting.Seeds)
	cfg.Name = env.String(setting.Name)
	cfg.Instance = env.String(setting.Instance)
	cfg.TLS = env.TLS()
	if cfg.Cluster == "" {
		cfg.Cluster = certifiedCluster(ctx, env, cfg.TLS)
	}
	complete := o.ValidateCommon(cfg, &env.Checker, protocol.MinElectionTimeout, protocol.MaxTTL)
	complete.validate(ctx, &env.Checker)
	return cfg
}

// certifiedCluster returns the cluster name in a client's certificate. If there is none, it leaves
// a problem in env that says why.
func certifiedCluster(ctx context.Context, env *setting.Env, tls transport.TLS) string {
	switch {
	case tls == transport.Insecure:
		env.Rejectf(setting.Cluster, "%v requires %v: set it to the cluster's name", setting.Insecure, setting.Cluster)
	case tls.Mapper != nil:
		env.Rejectf(setting.Cluster, "name rules require %v: set it to the cluster's name", setting.Cluster)
	case env.Known(setting.Cert):
		id, err := netstream.ClientIdentity(ctx, tls, "")
		if err == nil {
			return id.Cluster
		}
		env.AddTLS(err)
	}
	env.MarkUnknown(setting.Cluster)
	return ""
}

// ValidateCommon implements bridge.Opener.
func (opener) ValidateCommon(cfg ClientConfig, check *setting.Checker, electionTimeout, maxTTL time.Duration) ClientConfig {
	cfg = cfg.withDefaults()
	cfg.validateCommon(check, electionTimeout, maxTTL)
	return cfg
}

// ReadCommon implements bridge.Opener.
func (opener) ReadCommon(env *setting.Env) ClientConfig {
	return ClientConfig{
		Cluster: env.String(setting.Cluster),
		TTL:     env.Duration(setting.TTL),
		Limits: Limits{
			MaxKeys:     env.NonzeroInt(setting.MaxKeys),
			MaxWaiters:  env.NonzeroInt(setting.MaxWaiters),
			MaxRequests: env.NonzeroInt(setting.MaxRequests),
		},
	}
}
