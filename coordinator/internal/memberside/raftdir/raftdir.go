// Package raftdir prepares and verifies Dragonboat's directory. Dragonboat panics on most damage to
// its files, so this package knows their formats and reads them first.
//
// The directory contains:
//
//	LOCK           locked while Dragonboat runs
//	NODEHOST.ID    the node's identity
//	dragonboat.ds  the deployment ID and fixed settings
//	replicas/      logs and snapshots
//	<host name>    a symlink to replicas
//
// Dragonboat always stores logs and snapshots under the host name. The symlink
// keeps them accessible after the host is renamed or the volume moves.
package raftdir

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

	"github.com/google/uuid"
	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftlog"
	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/statemachine"
)

// Dir describes the directory of one node.
type Dir struct {
	Path       string
	Node       statemachine.NodeID
	Deployment uint64 // Dragonboat's deployment ID
	HasRun     bool   // a replica has run in the directory, so there must be a log
}

// HostID returns a Dragonboat NodeHostID for a node or replica ID. Messages are routed
// by replica ID, so it only has to be unique within a group.
func HostID(id uint64) uuid.UUID {
	return uuid.NewSHA1(uuid.NameSpaceURL, fmt.Appendf(nil, "palisade:%d", id))
}

// These settings are stored in the directory, and Dragonboat refuses to start if its own differ.
const (
	// LogStores is the value for config.LogDBConfig.Shards.
	LogStores = 1
	// maxSessions and entryBatch mirror constants compiled into Dragonboat.
	maxSessions = 4096
	entryBatch  = 48
)

const replicasDir = "replicas"

// reservedNames cannot be used for the symlink. They are compared without regard
// to case, as some file systems do.
var reservedNames = []string{"LOCK", hostIDFile, deploymentFile, replicasDir}

// Prepare verifies that the directory belongs to this node, and sets it up for the given number of
// step workers. It is safe to repeat after a crash at any point.
func (d Dir) Prepare(stepWorkers uint64) error {
	if err := d.checkMetadata(); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Join(d.Path, replicasDir), osutil.PrivateDirMode); err != nil {
		return fmt.Errorf("raftdir: create directory: %w", err)
	}
	// Synced files are still lost in a crash if the directory's own entry is not
	// durable.
	if err := syncDir(filepath.Dir(d.Path)); err != nil {
		return err
	}
	host, err := hostName()
	if err != nil {
		return err
	}
	if err := linkHost(d.Path, host); err != nil {
		return err
	}
	if err := d.writeMetadata(stepWorkers); err != nil {
		return err
	}
	return setStepWorkers(d.Path, stepWorkers)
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
//
// A tool that follows links, such as scp, turns the symlink into a second copy of the replicas when
// it moves the directory. Dragonboat would use that copy, which Verify has not read, so linkHost
// removes it too. Verify has checked that replicasDir is complete.
func linkHost(dir, host string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("raftdir: read directory: %w", err)
	}
	linked := false
	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		isLink := entry.Type()&os.ModeSymlink != 0
		switch {
		case entry.Name() != host:
			if !isLink || entry.Name() == replicasDir {
				continue
			}
		case isLink:
			target, err := os.Readlink(path)
			if err != nil {
				return fmt.Errorf("raftdir: read host name symlink: %w", err)
			}
			if target == replicasDir {
				linked = true
				continue
			}
		default: // a copy in place of the symlink
		}
		if err := os.RemoveAll(path); err != nil {
			return fmt.Errorf("raftdir: remove old host name symlink or its copy: %w", err)
		}
	}
	if !linked {
		if err := os.Symlink(replicasDir, filepath.Join(dir, host)); err != nil {
			return fmt.Errorf("raftdir: create host name symlink (the file system must support symlinks; on Windows, turn on Developer Mode): %w", err)
		}
	}
	return syncDir(dir)
}

// syncDir makes the entries of a directory durable.
func syncDir(dir string) error {
	if err := osutil.SyncDir(dir); err != nil {
		return fmt.Errorf("raftdir: sync directory: %w", err)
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

// writeMetadata creates missing metadata files.
func (d Dir) writeMetadata(stepWorkers uint64) error {
	id := HostID(uint64(d.Node))
	status := raftpb.RaftDataStatus{
		BinVer:          raftlog.BinaryFormat,
		LogdbType:       raftlog.Name,
		DeploymentId:    d.Deployment,
		StepWorkerCount: stepWorkers,
		LogdbShardCount: LogStores,
		MaxSessionCount: maxSessions,
		EntryBatchSize:  entryBatch,
	}
	return errors.Join(
		writeMetadataFile(d.Path, hostIDFile, id[:]),
		writeMetadataFile(d.Path, deploymentFile, raftpb.MustMarshal(&status)))
}

// checkMetadata rejects the metadata files of another cluster or node, and their absence if
// replicas have run. Dragonboat checks the remaining fields.
func (d Dir) checkMetadata() error { return cmp.Or(d.checkDeployment(), d.checkIdentity()) }

func (d Dir) checkDeployment() error {
	content, err := readMetadataFile(d.Path, deploymentFile)
	if errors.Is(err, fs.ErrNotExist) && d.HasRun {
		return d.NoLogError()
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	var status raftpb.RaftDataStatus
	if err := status.Unmarshal(content); err != nil {
		return fmt.Errorf("%w: %s: %w", ErrCorrupt, filepath.Join(d.Path, deploymentFile), err)
	}
	if status.DeploymentId != d.Deployment {
		return fmt.Errorf("%w: %s belongs to deployment %d, but %d is configured",
			ErrCorrupt, d.Path, status.DeploymentId, d.Deployment)
	}
	if status.LogdbType != raftlog.Name || status.BinVer != raftlog.BinaryFormat {
		return fmt.Errorf("%w: %s was written by log store %q of format %d, this version writes %q of format %d",
			ErrFormat, d.Path, status.LogdbType, status.BinVer, raftlog.Name, raftlog.BinaryFormat)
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

func (d Dir) checkIdentity() error {
	id := HostID(uint64(d.Node))
	identity := id[:]
	content, err := readMetadataFile(d.Path, hostIDFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	if !bytes.Equal(content, identity) {
		return fmt.Errorf("%w: %s belongs to host ID %x, but node %d has %x",
			ErrCorrupt, d.Path, content, d.Node, identity)
	}
	return nil
}

// readMetadataFile returns the verified content of a metadata file. The error
// wraps fs.ErrNotExist if the file is missing.
func readMetadataFile(dir, name string) ([]byte, error) {
	path := filepath.Join(dir, name)
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("raftdir: %w", err)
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
		return fmt.Errorf("raftdir: write %s: %w", path, err)
	}
	return nil
}

func checksum(content []byte) []byte {
	sum := md5.Sum(content)
	return sum[md5.Size-checksumBytes:]
}

// NoLogError returns the error for a log that is missing although its replica has run.
func (d Dir) NoLogError() error {
	return fmt.Errorf("%w: %s has no log, but the node has run before", ErrCorrupt, d.Path)
}

// Preflight checks that Dragonboat can run in this process. It returns
// ErrStraySettings if the working directory contains a Dragonboat settings file,
// and ErrHostName if the host name is unusable.
//
// raftnode.Open performs the same checks. Preflight has no side effects, so callers can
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
		return fmt.Errorf("raftdir: scan working directory: %w", err)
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
