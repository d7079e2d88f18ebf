// Package member embeds a member of a Palisade cluster in a program. A member stores the locks on
// disk and votes in Raft. It takes locks like any client: [Open] returns the same type as
// [coordinator.Connect]. A service should use [Run], which also stops the member gracefully.
//
// While you develop, set only Config.Development. In production, set Config.Seeds to form a cluster
// of 3 to 63 members.
//
// Import this package only where the member is started, usually in package main. It links
// Dragonboat and Pebble, which code that imports only package coordinator does not.
package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/host"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/relay"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// Run runs a member for the life of a process. It calls [Open], then work, and stops the member
// gracefully when work returns. ctx should end when the process receives a termination signal.
//
// When ctx ends, the member begins to hand over to a spare, and work's context is canceled. Locks
// keep working until work returns, provided that a quorum of the members keeps running. A step that
// should finish can use [coordinator.Lease.Context], but a loop must keep watching work's context.
// A fatal error also cancels that context, fails Coordinator.Live, and is returned. After a normal
// stop, Run returns nil.
//
// If Open fails, Run returns its error without calling work. [coordinator.Coordinator.Run] has the
// other details, and does the same for a client or the result of [OpenOrConnect].
func Run(ctx context.Context, cfg Config, work func(context.Context, *coordinator.Coordinator) error) error {
	c, err := Open(ctx, cfg)
	if err != nil {
		return err
	}
	return c.Run(ctx, work)
}

// Open starts a member. With an empty data directory, the member joins the cluster
// that runs at Config.Seeds, or else bootstraps a new one. Open does not wait for
// other nodes; use [coordinator.Coordinator.WaitAvailable] for that. ctx applies only to startup.
// The caller must eventually call Coordinator.Run, Shutdown or Close.
//
// Open reads and verifies the member's store, which is a subdirectory of Config.Dir. If that is
// corrupt, or no longer belongs to the cluster, Open continues with an empty one. The process then
// takes locks through the other members, and the cluster replaces a corrupt member by itself. Until
// it begins to, a later Open returns to the old store if that is intact again. A member with a full
// disk also takes locks through the others, and starts its replicas once there is space. The only
// member of a cluster returns an error in these cases.
//
// If Open fails, it leaves nothing running and unlocks the data directory.
// Common causes are:
//   - [coordinator.ErrInvalid]: cfg is invalid, has no Seeds although the environment has
//     PALISADE_SEEDS, or has Seeds and no PolicyFile although the environment has
//     PALISADE_POLICY_FILE. The error lists every problem.
//   - [coordinator.ErrDiskSpace]: the directory is new and less than [MinFreeDiskBytes] is
//     free, or the only member's disk is full.
//   - [ErrDirectoryInUse], [ErrDirectoryFormat], [ErrDirectoryCorrupt] or
//     [*MismatchError]: the data directory cannot be used.
//   - [transport.ErrAddressInUse]: the listen address is taken.
func Open(ctx context.Context, cfg Config) (*coordinator.Coordinator, error) {
	networkedElection := cfg.networkedElectionTimeout()
	cfg = cfg.withDefaults()
	problems := cfg.validate()
	if err := cfg.checkEnvironment(); err != nil {
		problems = append(problems, err)
	}
	if err := cfg.checkPolicyEnvironment(); err != nil {
		problems = append(problems, err)
	}
	random := 1 + rand.N(catalog.NodeID(catalog.MaxNodeID))
	node := cmp.Or(datadir.Node(cfg.Dir), hooks.From(ctx).Node, random)
	c, err := opener.OpenMember(ctx, cfg.common(), bridge.Member{
		Node:            node,
		Name:            cfg.Name,
		ElectionTimeout: networkedElection,
		MaxTTL:          cfg.MaxTTL,
		Development:     cfg.Development,
		Problems:        problems,
		OpenHost: func(ctx context.Context, p bridge.Process) (bridge.Host, error) {
			return cfg.openHost(ctx, node, p)
		},
	})
	if errors.Is(err, ErrDirectoryCorrupt) {
		return nil, fmt.Errorf("%w (%s)", err, corruptionAdvice)
	}
	return c, err
}

// corruptionAdvice is for any damaged file, because an interrupted move can leave any file missing
// or truncated.
const corruptionAdvice = `if a move of the directory was interrupted, repeat the move; otherwise see "Lost or corrupt data" in docs/runbooks/cluster.md`

// opener is the part of Open and ConfigFromEnv that members share with clients.
var opener = bridge.DefaultOpener.(bridge.Opener[coordinator.ClientConfig, *coordinator.Coordinator])

// openHost implements bridge.Member.OpenHost.
func (c Config) openHost(ctx context.Context, node statemachine.NodeID, p bridge.Process) (bridge.Host, error) {
	if c.Development {
		dir, err := newDevelopmentDir()
		if err != nil {
			return nil, err
		}
		c.Dir = dir
		c.MaxTTL = protocol.MaxTTL // the Coordinator applies the configured limit
		p.Logger.Warn("development mode: locks exclude no other process, and are forgotten at a restart")
	}
	dir, err := filepath.Abs(c.Dir) // the program may change its working directory
	if err != nil {
		return nil, fmt.Errorf("data directory %s: %w", c.Dir, err)
	}
	if c.PolicyFile != "" {
		if c.PolicyFile, err = filepath.Abs(c.PolicyFile); err != nil {
			return nil, fmt.Errorf("policy file: %w", err)
		}
	}
	if !c.hasSeeds() {
		c.Advertise = singleNodeAddress
	}
	h, err := host.Open(ctx, host.Config{
		Dir:             dir,
		Ephemeral:       c.Storage == Ephemeral,
		Cluster:         c.Cluster,
		Node:            node,
		Advertise:       c.Advertise,
		Seeds:           c.Seeds,
		Name:            c.Name,
		ReplaceAfter:    c.ReplaceAfter,
		PolicyFile:      c.PolicyFile,
		ClientLimits:    relay.Limits(c.ClientLimits),
		Zone:            c.Zone,
		Listen:          c.Listen,
		Endpoint:        p.Endpoint,
		Bootstrap:       c.bootstrap(),
		ElectionTimeout: c.ElectionTimeout,
		Logger:          p.Logger,
		Env:             p.Env,
		WrapRejection:   p.WrapRejection,
	})
	if err != nil {
		return nil, exposeMismatch(err)
	}
	return h, nil
}

// Free space thresholds for the file system that contains Config.Dir.
const (
	// MinFreeDiskBytes is the free space that a node needs: 256 MiB. Below it, Open
	// creates no data directory. An existing node starts and votes, but transfers its
	// leaderships and serves its callers through another member. If no reachable member has
	// enough space, new requests fail with ErrDiskSpace. Existing leases and queued requests
	// are not affected. The cluster's status warns below 1 GiB.
	//
	// The node keeps replicating the log. If the disk fills completely, its writes block until
	// space is freed. A failed sync stops the replicas; see [ErrStorageFailed].
	MinFreeDiskBytes = datadir.MinFreeBytes

	// ResumeFreeDiskBytes is the free space at which a node that was low on space
	// accepts requests again: 320 MiB.
	ResumeFreeDiskBytes = datadir.ResumeFreeBytes
)

// Errors concerning the data directory.
var (
	// ErrDirectoryInUse means that another Coordinator, in this process or another
	// one, has the directory open.
	ErrDirectoryInUse = datadir.ErrInUse

	// ErrDirectoryFormat means that the directory was written by an incompatible
	// version of this library.
	ErrDirectoryFormat = datadir.ErrFormat

	// ErrDirectoryCorrupt means that a file is missing or damaged. Open returns it if the cluster
	// has no other copy of the data. Any other member continues with an empty store, and reports
	// this error in Status.Member.Err until it is replaced.
	ErrDirectoryCorrupt = datadir.ErrCorrupt

	// ErrRolledBack means that the directory is an old copy, such as a restored backup or
	// volume snapshot. The member continues with an empty store, and the cluster replaces it; see
	// admin.SetAutoRepair.
	ErrRolledBack = protocol.ErrRolledBack

	// ErrDuplicate means that the directory is a copy, such as a volume snapshot, of one that
	// another process is running. The Coordinator stops, and leaves the data in place. If it is
	// started again when the other process is gone, it is treated like a restored backup.
	ErrDuplicate = protocol.ErrDuplicate

	// ErrStorageFailed means that a running member has stopped its replicas, because of an I/O
	// error, a deleted or corrupt file, or a panic in the state machine or the Raft library. It
	// appears in Status.Member.StorageErr, together with the cause.
	//
	// The process keeps its leases and continues through the other members, and its data is kept.
	// The replicas run again after the process is restarted. Coordinator.Live fails when that is
	// due. The only member of a cluster cannot continue, so it closes Done.
	ErrStorageFailed = protocol.ErrStorageFailed
)

// MismatchError reports that an immutable setting, such as Cluster,
// differs from the value stored in the data directory.
type MismatchError struct {
	Dir        string
	Field      string
	Stored     string
	Configured string
}

func (e *MismatchError) Error() string { return (*datadir.MismatchError)(e).Error() }

// exposeMismatch lets errors.As find a *MismatchError in an error of package datadir.
func exposeMismatch(err error) error {
	if mismatch, ok := errors.AsType[*datadir.MismatchError](err); ok {
		return mismatchErrors{err, (*MismatchError)(mismatch)}
	}
	return err
}

// mismatchErrors keeps the text of an error that lists several mismatches, and
// exposes the first of them to errors.As.
type mismatchErrors struct {
	error
	first *MismatchError
}

func (e mismatchErrors) Unwrap() []error { return []error{e.first, e.error} }
