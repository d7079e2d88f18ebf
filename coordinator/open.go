package coordinator

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir/diskspace"
	"github.com/palisade-go/palisade/coordinator/internal/member/host"
	"github.com/palisade-go/palisade/coordinator/internal/member/host/admission"
	"github.com/palisade-go/palisade/coordinator/internal/member/relay"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Open starts a member. With an empty data directory, the member joins the cluster
// that runs at Config.Peers, or else bootstraps a new one. Open does not wait for
// other nodes; use [Coordinator.WaitReady] for that. ctx applies only to startup. The
// caller must eventually call Shutdown or Close.
//
// If Open fails, it leaves nothing running and unlocks the data directory.
// Common causes are:
//   - [ErrInvalid]: cfg is invalid. The error lists every problem.
//   - [ErrDiskSpace]: less than [MinFreeDiskBytes] is free.
//   - [ErrDirectoryInUse], [ErrDirectoryFormat], [ErrDirectoryCorrupt] or
//     [*MismatchError]: the data directory cannot be used.
//   - [ErrRemoved] or [ErrClusterChanged]: the data directory no longer belongs to
//     the cluster.
//   - [transport.ErrAddressInUse]: the listen address is taken.
func Open(ctx context.Context, cfg Config) (*Coordinator, error) {
	if err := checkContext(ctx, "Open"); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	dir, err := filepath.Abs(cfg.Dir) // the program may change its working directory
	if err != nil {
		return nil, &Error{"Open", "", OutcomeNotApplied, fmt.Errorf("data directory %s: %w", cfg.Dir, err)}
	}
	cfg.Dir = dir
	c := newCoordinator(cfg, statemachine.Process{Node: statemachine.NodeID(cfg.NodeID)}, hooks.From(ctx))
	tls, err := c.loadTLS(ctx, cfg.TLS, transport.Identity{Cluster: cfg.Cluster, Node: uint64(cfg.NodeID)})
	if err != nil {
		c.events.close()
		return nil, problems{err}.err("Open")
	}
	h, err := host.Open(ctx, c.hostConfig(tls))
	if err == nil {
		err = c.start(h, h, nil)
	}
	if err != nil {
		c.events.close()
		return nil, &Error{"Open", "", OutcomeNotApplied, publicError(err)}
	}
	if !cfg.listens() && cfg.Peers[cfg.NodeID] != singleNodeAddress {
		c.logger.Warn("not listening for clients because Config.TLS is not set")
	}
	if c.env.OnOpen != nil {
		c.env.OnOpen(h.Controls(func() error { return c.close(false) }))
	}
	return c, nil
}

func (c *Coordinator) hostConfig(tls transport.TLS) host.Config {
	peers := make(map[statemachine.NodeID]string, len(c.cfg.Peers))
	for id, address := range c.cfg.Peers {
		peers[statemachine.NodeID(id)] = address
	}
	return host.Config{
		Dir:             c.cfg.Dir,
		Cluster:         c.cfg.Cluster,
		Node:            statemachine.NodeID(c.cfg.NodeID),
		Peers:           peers,
		Owner:           c.secret.Owner(),
		ClientLimits:    relay.Limits(c.cfg.ClientLimits),
		Listen:          c.cfg.Listen,
		TLS:             tls,
		Bootstrap:       c.cfg.bootstrap(),
		Join:            c.cfg.Join,
		ElectionTimeout: c.cfg.ElectionTimeout,
		Logger:          c.events.logger,
		Env:             c.env,
		WrapRejection:   c.peerRejectedError,
		Pinned:          c.pinned,
	}
}

// MaxCloseDuration returns an upper bound on the duration of Close: 3 election
// timeouts plus 30 seconds, plus 1 second if Logger or Observers is set. The bound
// holds even if the disk is full or stalled. Close normally takes well under a second.
//
// Use it to choose a supervisor's kill timeout. In Kubernetes:
//
//	terminationGracePeriodSeconds > preStop + longest lock hold + MaxCloseDuration
func (c Config) MaxCloseDuration() time.Duration {
	c = c.withDefaults()
	d := stopTimeout(c.ElectionTimeout) + closeMargin
	if c.Logger != nil || len(c.Observers) > 0 {
		d += flushTimeout
	}
	return d
}

// Free space thresholds for the file system that contains Config.Dir.
const (
	// MinFreeDiskBytes is the free space that a node needs: 256 MiB. Below it, Open
	// fails, and a running node transfers its leaderships and serves its callers
	// through another member. If no reachable member has enough space, new requests
	// fail with ErrDiskSpace. Existing leases and queued requests are not affected.
	//
	// The node keeps replicating the log. If the disk fills completely, its writes block until
	// space is freed. The process panics only if a sync fails; committed data is not lost.
	MinFreeDiskBytes = diskspace.MinFreeBytes

	// ResumeFreeDiskBytes is the free space at which a node that was low on space
	// accepts requests again: 320 MiB.
	ResumeFreeDiskBytes = diskspace.ResumeFreeBytes
)

// Errors concerning the data directory.
var (
	// ErrDiskSpace means that a member is low on disk space. If that member is this
	// process, the error is also a *DiskSpaceError. Except in Open, it also matches
	// ErrUnavailable, because the member recovers when space is freed.
	ErrDiskSpace = diskspace.ErrLow

	// ErrDirectoryInUse means that another Coordinator, in this process or another
	// one, has the directory open.
	ErrDirectoryInUse = datadir.ErrInUse

	// ErrDirectoryFormat means that the directory was written by an incompatible
	// version of this library.
	ErrDirectoryFormat = datadir.ErrFormat

	// ErrDirectoryCorrupt means that part of the directory is missing or
	// unreadable. Open does not reinitialize it, because a node that has lost its
	// Raft state could vote twice in one term. Empty the directory and replace the member.
	ErrDirectoryCorrupt = datadir.ErrCorrupt

	// ErrRolledBack means that the directory is an old copy, such as a restored backup or
	// volume snapshot. The member stops. At its next start it archives the data and waits
	// for [Coordinator.ReplaceMember].
	ErrRolledBack = host.ErrRolledBack
)

// DiskSpaceError provides the details of [ErrDiskSpace].
type DiskSpaceError struct {
	Dir         string
	FreeBytes   uint64
	NeededBytes uint64 // MinFreeDiskBytes in Open, ResumeFreeDiskBytes afterwards
}

func (e *DiskSpaceError) Error() string { return (*diskspace.Error)(e).Error() }

// Is reports whether target is [ErrDiskSpace].
func (e *DiskSpaceError) Is(target error) bool { return target == ErrDiskSpace }

// MismatchError reports that an immutable setting, such as NodeID or Cluster,
// differs from the value stored in the data directory.
type MismatchError struct {
	Dir        string
	Field      string
	Stored     string
	Configured string
}

func (e *MismatchError) Error() string { return (*datadir.MismatchError)(e).Error() }

// publicError replaces internal error types with their public equivalents.
func publicError(err error) error {
	if err == nil {
		return nil
	}
	var (
		disk     *diskspace.Error
		mismatch *datadir.MismatchError
	)
	switch {
	case errors.As(err, &disk):
		return (*DiskSpaceError)(disk)
	case errors.As(err, &mismatch):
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

// rejections maps handshake rejection codes to public reasons and advice.
var rejections = map[transport.Code]struct {
	reason RejectReason
	advice string
}{
	admission.CodeDirectory:     {RejectDirectory, "if the original directory still exists, restart the node with it instead"},
	admission.CodeStaleDataDir:  {RejectStaleDataDir, "a backup cannot be used"},
	admission.CodeDuplicateNode: {RejectDuplicateNode, "a copy of a data directory cannot be used"},
	admission.CodeAddress:       {RejectAddress, "correct Peers, or wait until the name resolves to the right host"},
	admission.CodeFailed:        {RejectPeerFailed, "check the peer's log"},
	admission.CodeStorage:       {RejectStorage, "check the rejecting node's log; its disk may be full or faulty"},
	transport.CodeCluster:       {RejectCluster, "check Peers, and use the same Cluster and bootstrap settings on all nodes"},
	transport.CodeCertificate:   {RejectCertificate, "check that both certificates are signed by a trusted CA and have not expired"},
	transport.CodeIdentity:      {RejectIdentity, "use a certificate that names the process's cluster, role and ID, and the same identity mapping on both sides; see transport.TLS"},
	transport.CodeProtocol:      {RejectProtocol, "upgrade the older process"},
	transport.CodeHandshake:     {RejectHandshake, "check the address, and that TLS is enabled on all members and clients or on none"},
}

func (c *Coordinator) peerRejectedError(r *transport.RejectedError) error {
	e := &PeerRejectedError{
		Peer: NodeID(r.Peer.Node), Address: r.Peer.Address, ByPeer: r.ByPeer,
		Reason: RejectOther, Detail: r.Reason, Advice: "check the logs of both processes",
	}
	if known, ok := rejections[r.Code]; ok {
		e.Reason, e.Advice = known.reason, known.advice
	}
	if c.process.IsClient() && e.Reason == RejectCluster {
		e.Advice = "correct ClientConfig.Cluster or Seeds"
	}
	return e
}
