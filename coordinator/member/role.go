package member

import (
	"context"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
)

// OpenOrConnect starts a member or a client, whichever the environment describes. It is for a
// program that is deployed in both roles. The observers become the Observers of the configuration.
//
// If PALISADE_ENDPOINTS is set and PALISADE_DIR is not, it calls [coordinator.Connect] with the
// result of [coordinator.ClientConfigFromEnv]. Otherwise it calls [Open] with the result of
// [ConfigFromEnv]. Like them, it does not wait for other processes, and ctx applies only to
// startup. The caller must eventually call Coordinator.Run, Shutdown or Close.
//
// It returns the errors of those functions. It also returns [coordinator.ErrInvalid] if the role is
// in doubt:
//   - PALISADE_DIR is not set, but a variable that only a member of a cluster needs is, such as
//     PALISADE_SEEDS.
//   - PALISADE_DIR and PALISADE_ENDPOINTS are both set, but PALISADE_SEEDS is not.
//   - PALISADE_DEVELOPMENT and PALISADE_ENDPOINTS are both set.
func OpenOrConnect(ctx context.Context, observers ...coordinator.Observer) (*coordinator.Coordinator, error) {
	env := setting.Environment()
	checkRole(env)
	if len(env.Problems) > 0 {
		return nil, invalidError("OpenOrConnect", env.Problems)
	}

	if env.IsSet(setting.Seeds) && !env.IsSet(setting.Dir) {
		cfg, err := coordinator.ClientConfigFromEnv()
		if err != nil {
			return nil, err
		}
		cfg.Observers = observers
		return coordinator.Connect(ctx, cfg)
	}

	cfg, err := ConfigFromEnv()
	if err != nil {
		return nil, err
	}
	cfg.Observers = observers
	return Open(ctx, cfg)
}

// checkRole adds a problem if the environment may be meant for the role that it does not select.
func checkRole(env *setting.Env) {
	hasDir := env.IsSet(setting.Dir)
	hasEndpoints := env.IsSet(setting.Seeds)
	hasSeeds := env.IsSet(setting.MemberSeeds)
	// Other settings of members, such as the zone, may come from a template that both roles share.
	memberOnly := env.NamesOfSet(setting.MemberSeeds, setting.Size, setting.Listen)
	development := env.Bool(setting.Development)

	switch {
	case development && hasEndpoints:
		rejectInDevelopment(&env.Checker, setting.Seeds)
	case !development && !hasDir && !hasEndpoints && len(memberOnly) == 0:
		env.Addf("neither %v nor %v is set: set the first to a data directory to run a member, or the second to the members' addresses to run a client; "+
			"on your own machine, set only %v to true", setting.Dir, setting.Seeds, setting.Development)
	case !hasDir && hasEndpoints && len(memberOnly) > 0:
		// A member that started as a client would become ready through the others, and hide that
		// the cluster has one voter fewer.
		env.Addf("%v is missing: set it to run a member, or unset %s to run a client of %v",
			setting.Dir, strings.Join(memberOnly, ", "), setting.Seeds)
	case hasDir && hasEndpoints && !hasSeeds:
		// A client may inherit the directory, for example from its container image. If it started
		// as a single node, it would grant itself the keys that the cluster has granted to others.
		env.Addf("%v and %v are both set: unset %v to run a client, set %v to run a member of a cluster, or unset %v to run a single node",
			setting.Dir, setting.Seeds, setting.Dir, setting.MemberSeeds, setting.Seeds)
	}
}
