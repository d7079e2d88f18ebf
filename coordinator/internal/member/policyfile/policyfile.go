// Package policyfile keeps a member's policies current with the file that member.Config.PolicyFile names.
//
// The policies are not in the cluster's stores, because the loss of all disks would then open the
// cluster to every tenant. For the same reason, no failure to read the file lifts a restriction.
package policyfile

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync/atomic"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
)

// ReloadInterval is the time between two reads of the file.
const ReloadInterval = time.Second

const maxBytes = 1 << 20

// State is the result of the reads so far.
type State struct {
	Rules   *policy.Rules // from the last valid contents; never nil, and the same pointer until they change
	Digest  string        // the SHA-256 of those contents, or "" if there were none
	Problem string        // why the last read failed, or ""
}

// File is a policy file. It is safe for concurrent use.
type File struct {
	path   string
	minTTL time.Duration
	log    *slog.Logger
	state  atomic.Pointer[State]
}

// New returns a File whose rules are unknown until Run has loaded them. If path is empty, they allow
// everything. minTTL is passed to policy.Parse.
func New(path string, minTTL time.Duration, log *slog.Logger) *File {
	f := &File{path: path, minTTL: minTTL, log: log}
	f.state.Store(&State{Rules: &policy.Rules{Unknown: path != ""}})
	return f
}

// State returns the current state. It does not block.
func (f *File) State() State { return *f.state.Load() }

// Run reads the file until ctx is done, and calls changed after each change of State.
func (f *File) Run(ctx context.Context, changed func()) {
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
		wait.Sleep(ctx, ReloadInterval)
	}
}

// load opens the path anew and compares the contents. Kubernetes updates a ConfigMap by replacing a
// symbolic link, and an edit need not change the size or the modification time.
func (f *File) load(previous State) (State, error) {
	file, err := os.Open(f.path)
	if err != nil {
		return State{}, err
	}
	defer file.Close()
	data, err := io.ReadAll(io.LimitReader(file, maxBytes+1))
	if err != nil {
		return State{}, err
	}
	if len(data) > maxBytes {
		return State{}, fmt.Errorf("the file has more than %d bytes", maxBytes)
	}
	digest := fmt.Sprintf("%x", sha256.Sum256(data))
	if digest == previous.Digest {
		return State{Rules: previous.Rules, Digest: digest}, nil
	}
	rules, err := policy.Parse(data, f.minTTL)
	return State{Rules: &rules, Digest: digest}, err
}

func (f *File) logState(s State) {
	switch {
	case s.Problem == "":
		f.log.Info("loaded policy file", "path", f.path, "sha256", s.Digest)
	case s.Rules.Unknown:
		f.log.Error("cannot load policy file; serving no clients until it is valid", "path", f.path, "cause", s.Problem)
	default:
		f.log.Warn("cannot reload policy file; keeping the previous policies", "path", f.path, "cause", s.Problem)
	}
}
