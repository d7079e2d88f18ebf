package member

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/transport"
)

const developmentDirPrefix = "palisade-development-"

// checkDevelopment rejects the settings of a deployment. Suppose that a container image sets
// PALISADE_DEVELOPMENT, and is deployed three times. If Development overrode the seeds, all three
// processes would grant the same key.
func (c Config) checkDevelopment(check *setting.Checker) {
	rejectIf := func(isSet bool, s setting.Setting) {
		if isSet {
			rejectInDevelopment(check, s)
		}
	}
	rejectIf(c.Dir != "", setting.Dir)
	rejectIf(c.Storage != "", setting.Storage)
	rejectIf(c.hasSeeds(), setting.MemberSeeds)
	rejectIf(c.Size != 1, setting.Size)
	rejectIf(c.TLS != transport.TLS{}, setting.Setting{Field: "TLS"})
	rejectIf(c.Listen != "" && !c.hasSeeds(), setting.Listen) // with seeds, it has a default
	rejectIf(c.Advertise != "", setting.Advertise)
}

// checkDevelopmentEnv rejects the variables that ConfigFromEnv does not read in development.
func checkDevelopmentEnv(env *setting.Env) {
	for _, s := range append([]setting.Setting{setting.MemberSeeds, setting.Seeds}, setting.Certificates...) {
		if env.IsSet(s) {
			rejectInDevelopment(&env.Checker, s)
		}
	}
}

// checkEnvironment returns an error if c runs alone, but the environment describes a deployment.
// Suppose that a program still sets Development in its code, and is deployed three times with
// PALISADE_SEEDS. Nothing would read that variable, and all three processes would pass their probes
// and grant the same key.
//
// Only variables of members count, because a developer's shell may have those of palisadectl.
func (c Config) checkEnvironment() error {
	env := setting.Environment()
	var cause string
	var ignored []string
	switch {
	case c.Development:
		cause = "Development is set"
		ignored = env.NamesOfSet(setting.Dir, setting.Storage, setting.MemberSeeds, setting.Listen, setting.Advertise)
	case c.Size == 1 && !c.hasSeeds():
		cause = "Size is 1 without Seeds"
		ignored = env.NamesOfSet(setting.MemberSeeds)
	}
	if len(ignored) == 0 {
		return nil
	}
	return fmt.Errorf("%s, so locks would exclude no other process, but the environment describes a deployment: "+
		"get the Config from member.ConfigFromEnv, or unset %s to run alone", cause, strings.Join(ignored, ", "))
}

// checkPolicyEnvironment returns an error if c serves clients without the policies that the
// environment names. Otherwise:
//
//  1. A program builds its Config in code, without a PolicyFile.
//  2. An operator sets PALISADE_POLICY_FILE to deny a tenant, and restarts the members.
//  3. Nothing reads that variable, so the members start and restrict no client.
//
// A member without seeds has no network, and therefore no clients.
func (c Config) checkPolicyEnvironment() error {
	ignored := c.hasSeeds() && c.PolicyFile == "" && setting.Environment().IsSet(setting.PolicyFile)
	if !ignored {
		return nil
	}
	return fmt.Errorf("%s is set, but Config.PolicyFile is empty, so no client would be restricted: "+
		"get the Config from member.ConfigFromEnv, set PolicyFile, or unset the variable", setting.PolicyFile.Variable)
}

func rejectInDevelopment(check *setting.Checker, s setting.Setting) {
	check.Addf("%v and %v are both set: unset the first in production, or the second for development", setting.Development, s)
}

// newDevelopmentDir creates a temporary data directory, and deletes those that are no longer in
// use. Close could not be relied on for that, because tools that reload a program often kill it.
func newDevelopmentDir() (string, error) {
	entries, _ := os.ReadDir(os.TempDir()) // MkdirTemp reports an unusable directory
	for _, entry := range entries {
		if !entry.IsDir() || !strings.HasPrefix(entry.Name(), developmentDirPrefix) {
			continue
		}
		// A directory without a store may belong to a process that is about to lock it. A store is
		// created under the lock, so if the lock is free afterwards, the member has stopped.
		dir := filepath.Join(os.TempDir(), entry.Name())
		stores, _ := datadir.Stores(dir) // fails for the directory of another user
		if len(stores) > 0 && datadir.CheckFree(dir) == nil {
			_ = os.RemoveAll(dir) // a leftover does not affect the new member
		}
	}
	dir, err := os.MkdirTemp("", developmentDirPrefix)
	if err != nil {
		return "", fmt.Errorf("data directory for development: %w; set TMPDIR to a directory that this process can write", err)
	}
	return dir, nil
}
