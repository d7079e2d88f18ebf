package raftnode

import (
	"bytes"
	"cmp"
	"crypto/md5"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/member/raftlog"
	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/statemachine"
)

// Config.Dir contains:
//
//	LOCK           locked while Dragonboat runs
//	NODEHOST.ID    the node's identity
//	dragonboat.ds  the deployment ID and fixed settings
//	replicas/      logs and snapshots
//	<host name>    a symlink to replicas
//
// Dragonboat always stores logs and snapshots under the host name. The symlink
// keeps them accessible after the host is renamed or the volume moves.
const replicasDir = "replicas"

// reservedNames cannot be used for the symlink. They are compared without regard
// to case, as some file systems do.
var reservedNames = []string{"LOCK", hostIDFile, deploymentFile, replicasDir}

// prepareDirectory sets up the directory and verifies that it belongs to this
// node. It is safe to repeat after a crash at any point.
func prepareDirectory(cfg Config) error {
	if err := os.MkdirAll(filepath.Join(cfg.Dir, replicasDir), osutil.PrivateDirMode); err != nil {
		return fmt.Errorf("raftnode: create directory: %w", err)
	}
	// Synced files are still lost in a crash if the directory's own entry is not
	// durable.
	if err := syncDir(filepath.Dir(cfg.Dir)); err != nil {
		return err
	}
	host, err := hostName()
	if err != nil {
		return err
	}
	if err := linkHost(cfg.Dir, host); err != nil {
		return err
	}
	return writeMetadata(cfg)
}

// checkHostName rejects a host name that cannot be used for the symlink.
func checkHostName(host string) error {
	if host == "" || host == "." || host == ".." || strings.ContainsAny(host, `/\`) {
		return fmt.Errorf("%w: %q", ErrHostName, host)
	}
	for _, name := range reservedNames {
		if strings.EqualFold(name, host) {
			return fmt.Errorf("%w: %q is a reserved file name", ErrHostName, host)
		}
	}
	return nil
}

// linkHost creates the symlink for host and removes those of earlier host names.
func linkHost(dir, host string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("raftnode: read directory: %w", err)
	}
	linked := false
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		if entry.Type()&os.ModeSymlink == 0 {
			if entry.Name() == host {
				return fmt.Errorf("%w: %w: %s exists but is not a symlink to %s: remove it", ErrCorrupt, ErrHostName, path, replicasDir)
			}
			continue
		}
		target, err := os.Readlink(path)
		if err != nil {
			return fmt.Errorf("raftnode: read host name symlink: %w", err)
		}
		if entry.Name() == host && target == replicasDir {
			linked = true
			continue
		}
		if err := os.Remove(path); err != nil {
			return fmt.Errorf("raftnode: remove old host name symlink: %w", err)
		}
	}
	if !linked {
		if err := os.Symlink(replicasDir, filepath.Join(dir, host)); err != nil {
			return fmt.Errorf("raftnode: create host name symlink: %w", err)
		}
	}
	return syncDir(dir)
}

// syncDir makes the entries of a directory durable.
func syncDir(dir string) error {
	if err := osutil.SyncDir(dir); err != nil {
		return fmt.Errorf("raftnode: sync directory: %w", err)
	}
	return nil
}

// Dragonboat identifies its directory with two metadata files. Each holds the
// last eight bytes of the content's MD5 sum, followed by the content.
//
// Dragonboat does not write them atomically, so a crash during the first start
// would make the directory unusable. This package therefore writes them first. It
// leaves the host name empty, which Dragonboat accepts on any host.
const (
	hostIDFile     = "NODEHOST.ID"
	deploymentFile = "dragonboat.ds"
	checksumBytes  = 8
)

// writeMetadata creates missing metadata files. It rejects those of another
// cluster or node before Dragonboat modifies the directory. Dragonboat checks the
// remaining fields.
func writeMetadata(cfg Config) error {
	id := hostID(uint64(cfg.Node))
	identity := id[:]
	status := raftpb.RaftDataStatus{
		BinVer:          raftlog.BinaryFormat,
		LogdbType:       raftlog.Name,
		DeploymentId:    cfg.deploymentID(),
		StepWorkerCount: storedStepWorkers,
		LogdbShardCount: logStores,
		MaxSessionCount: maxSessions,
		EntryBatchSize:  entryBatch,
	}
	deployment, err := status.Marshal()
	if err != nil {
		return fmt.Errorf("raftnode: encode %s: %w", deploymentFile, err)
	}
	if err := errors.Join(checkDeployment(cfg), checkIdentity(cfg, identity)); err != nil {
		return err
	}
	return errors.Join(
		writeMetadataFile(cfg.Dir, hostIDFile, identity),
		writeMetadataFile(cfg.Dir, deploymentFile, deployment))
}

func checkDeployment(cfg Config) error {
	content, err := readMetadataFile(cfg.Dir, deploymentFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var status raftpb.RaftDataStatus
	if err := status.Unmarshal(content); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrCorrupt, filepath.Join(cfg.Dir, deploymentFile), err)
	}
	if status.DeploymentId != cfg.deploymentID() {
		return fmt.Errorf("%w: %s belongs to deployment %d, but %d is configured",
			ErrDeployment, cfg.Dir, status.DeploymentId, cfg.deploymentID())
	}
	if status.LogdbType != raftlog.Name || status.BinVer != raftlog.BinaryFormat {
		return fmt.Errorf("%w: %s was written by log store %q of format %d, this version writes %q of format %d",
			ErrLogStore, cfg.Dir, status.LogdbType, status.BinVer, raftlog.Name, raftlog.BinaryFormat)
	}
	return nil
}

// setStepWorkers changes the stored number of step workers. Dragonboat refuses to start with
// another number, because its own log stores are partitioned by worker. Package raftlog is not.
func setStepWorkers(dir string, workers uint64) error {
	var status raftpb.RaftDataStatus
	content, err := readMetadataFile(dir, deploymentFile)
	if err = cmp.Or(err, status.Unmarshal(content)); err != nil || status.StepWorkerCount == workers {
		return err
	}
	status.StepWorkerCount = workers
	return replaceMetadataFile(dir, deploymentFile, raftpb.MustMarshal(&status))
}

func checkIdentity(cfg Config, identity []byte) error {
	content, err := readMetadataFile(cfg.Dir, hostIDFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if !bytes.Equal(content, identity) {
		return fmt.Errorf("%w: %s belongs to host ID %x, but node %d has %x",
			ErrIdentity, cfg.Dir, content, cfg.Node, identity)
	}
	return nil
}

// readMetadataFile returns the verified content of a metadata file. The error
// wraps fs.ErrNotExist if the file is missing.
func readMetadataFile(dir, name string) ([]byte, error) {
	path := filepath.Join(dir, name)
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("raftnode: %w", err)
	}
	if len(data) < checksumBytes || !bytes.Equal(data[:checksumBytes], checksum(data[checksumBytes:])) {
		return nil, fmt.Errorf("%w: %s: checksum mismatch", ErrCorrupt, path)
	}
	return data[checksumBytes:], nil
}

// writeMetadataFile atomically creates a metadata file unless it exists.
func writeMetadataFile(dir, name string, content []byte) error {
	if _, err := os.Lstat(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return replaceMetadataFile(dir, name, content)
}

func replaceMetadataFile(dir, name string, content []byte) error {
	path := filepath.Join(dir, name)
	data := append(checksum(content), content...)
	if err := osutil.WriteFile(path, data, osutil.PrivateFileMode); err != nil {
		return fmt.Errorf("raftnode: write %s: %w", path, err)
	}
	return nil
}

func checksum(content []byte) []byte {
	sum := md5.Sum(content)
	return sum[md5.Size-checksumBytes:]
}

// checkLog rejects an empty Raft directory if replicas have run in it. It must run
// before prepareDirectory creates the metadata files.
func checkLog(cfg Config) error {
	_, err := os.Lstat(filepath.Join(cfg.Dir, deploymentFile))
	if errors.Is(err, fs.ErrNotExist) && cfg.Started > 0 {
		return noLogError(cfg.Dir)
	}
	return nil // other errors surface when the file is read
}

func noLogError(dir string) error {
	return fmt.Errorf("%w: %s has no log, but the node has run before", ErrTorn, dir)
}

func missingLogError(dir string, r *replica) error {
	return fmt.Errorf("%w: group %d: %s has no log, but the node has run before (store applied up to index %d)",
		ErrTorn, r.group, dir, r.counters.applied.Load())
}

// checkStore rejects a damaged snapshot, and a store that is missing entries already compacted
// from the log. Dragonboat would panic in those cases.
//
// startReplica calls it after Dragonboat has read the log, while stateMachine.Open waits for
// stateMachine.verified.
func checkStore(dir string, r *replica) error {
	snapshot := r.raftLog.Snapshot()
	applied := r.counters.applied.Load()
	if err := verifySnapshot(dir, snapshot); err != nil {
		return fmt.Errorf("group %d: %w", r.group, err)
	}
	hasState, err := snapshotHasState(dir, snapshot)
	if err != nil {
		return fmt.Errorf("group %d: %w", r.group, err)
	}
	// A snapshot with state came from a peer, and Dragonboat installs it again if necessary.
	if snapshot.OnDiskIndex <= applied || hasState {
		return nil
	}
	return fmt.Errorf("%w: group %d: the store has applied up to index %d, but the log in %s begins after %d",
		ErrTorn, r.group, statemachine.Index(applied), dir, snapshot.OnDiskIndex)
}

// stubBytes is the size of a snapshot file without state: header, empty session
// table, checksum and trailer.
const stubBytes = 1024 + 16 + 4 + 16

// snapshotHasState reports whether the snapshot file contains the state machine.
// Local snapshots of an on-disk state machine never do. Dragonboat shrinks a
// received snapshot to a stub once it is installed and synced.
func snapshotHasState(dir string, snapshot raftpb.Snapshot) (bool, error) {
	if !readsFile(snapshot) {
		return false, nil
	}
	info, err := os.Stat(snapshotPath(dir, snapshot))
	if err != nil {
		return false, fmt.Errorf("inspect snapshot: %w", err)
	}
	// Dragonboat records no size for a streamed snapshot, but stubs have a fixed
	// size.
	return info.Size() > stubBytes, nil
}

// readsFile reports whether Dragonboat reads the file of a replica's snapshot when it starts.
func readsFile(snapshot raftpb.Snapshot) bool { return snapshot.Index != 0 && !snapshot.Dummy }

// snapshotPath returns the path of a snapshot's file. The recorded path may contain an old host
// name or directory. Only the file name and the four directories above it are reliable: those of
// the deployment ID, the partition, the replica and the snapshot.
func snapshotPath(dir string, snapshot raftpb.Snapshot) string {
	path := snapshot.Filepath
	tail := filepath.Base(path)
	for range 4 {
		path = filepath.Dir(path)
		tail = filepath.Join(filepath.Base(path), tail)
	}
	return filepath.Join(dir, replicasDir, tail)
}

// Preflight checks that Dragonboat can run in this process. It returns
// ErrStraySettings if the working directory contains a Dragonboat settings file,
// and ErrHostName if the host name is unusable.
//
// Open performs the same checks. Preflight has no side effects, so callers can
// run it before they create a data directory.
func Preflight() error {
	if err := checkWorkingDirectory(); err != nil {
		return err
	}
	_, err := hostName()
	return err
}

// checkWorkingDirectory rejects settings files, which Dragonboat reads during
// initialization and which can change its on-disk format.
func checkWorkingDirectory() error {
	found, err := filepath.Glob("dragonboat-*-settings.json")
	if err != nil {
		return fmt.Errorf("raftnode: scan working directory: %w", err)
	}
	if len(found) == 0 {
		return nil
	}
	dir, err := os.Getwd()
	if err != nil {
		dir = "."
	}
	return fmt.Errorf("%w: %s: remove it, or start in another directory",
		ErrStraySettings, filepath.Join(dir, found[0]))
}

// hostName returns the host name after validating it.
func hostName() (string, error) {
	host, err := os.Hostname()
	if err != nil {
		return "", fmt.Errorf("%w: %w", ErrHostName, err)
	}
	return host, checkHostName(host)
}
