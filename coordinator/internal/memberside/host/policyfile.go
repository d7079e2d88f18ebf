package host

import (
	"context"
	"crypto/sha256"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/textfile"
)

// This file keeps a member's policies current with the file that member.Config.PolicyFile names.
//
// The policies are not in the cluster's stores, because the loss of all disks would then open the
// cluster to every tenant. For the same reason, no failure to read the file lifts a restriction.

// PolicyReloadInterval is the time between two reads of the file.
const PolicyReloadInterval = time.Second

// policyFileState is the result of the reads so far.
type policyFileState struct {
	Rules   *policy.Rules // from the last valid contents; never nil, and the same pointer until they change
	Digest  string        // the SHA-256 of those contents, or "" if there were none
	Problem string        // why the last read failed, or ""
}

// policyFile is a policy file. It is safe for concurrent use.
type policyFile struct {
	path   string
	minTTL time.Duration
	log    *slog.Logger
	state  atomic.Pointer[policyFileState]
}

// newPolicyFile returns a File whose rules are unknown until Run has loaded them. If path is empty,
// they allow everything. minTTL is passed to policy.Parse.
func newPolicyFile(path string, minTTL time.Duration, log *slog.Logger) *policyFile {
	f := &policyFile{path: path, minTTL: minTTL, log: log}
	f.state.Store(&policyFileState{Rules: &policy.Rules{Unknown: path != ""}})
	return f
}

// State returns the current state. It does not block.
func (f *policyFile) State() policyFileState { return *f.state.Load() }

// Run reads the file until ctx is done, and calls changed after each change of State.
func (f *policyFile) Run(ctx context.Context, changed func()) {
	for f.path != "" && ctx.Err() == nil {
		previous := f.State()
		next, err := f.load(previous)
		if err != nil {
			next = previous
			next.Problem = err.Error()
		}
		if next != previous {
			f.state.Store(&next)
			f.logState(next)
			changed()
		}
		wait.Sleep(ctx, PolicyReloadInterval)
	}
}

// load opens the path anew and compares the contents. Kubernetes updates a ConfigMap by replacing a
// symbolic link, and an edit need not change the size or the modification time.
func (f *policyFile) load(previous policyFileState) (policyFileState, error) {
	data, err := textfile.ReadFile(f.path)
	if err != nil {
		return policyFileState{}, err
	}
	digest := fmt.Sprintf("%x", sha256.Sum256(data))
	if digest == previous.Digest {
		return policyFileState{Rules: previous.Rules, Digest: digest}, nil
	}
	rules, err := policy.Parse(data, f.minTTL)
	return policyFileState{Rules: &rules, Digest: digest}, err
}

func (f *policyFile) logState(s policyFileState) {
	switch {
	case s.Problem == "":
		f.log.Info("loaded policy file", "path", f.path, "sha256", s.Digest)
	case s.Rules.Unknown:
		f.log.Error("cannot load policy file; serving no clients until it is valid", "path", f.path, "cause", s.Problem)
	default:
		f.log.Warn("cannot reload policy file; keeping the previous policies", "path", f.path, "cause", s.Problem)
	}
}
