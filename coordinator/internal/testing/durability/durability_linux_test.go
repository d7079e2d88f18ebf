package durability

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/syscallfault"
	"github.com/palisade-go/palisade/coordinator/internal/testing/testcluster"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

// childEnv makes the test binary run the traced workload. Its value is a traceConfig in JSON.
const childEnv = "PALISADE_DURABILITY_CHILD"

const (
	groups = 2
	// waitTimeout bounds the workload and each recovery. It is generous, for busy machines.
	waitTimeout = 2 * time.Minute
)

var seedFlag = flag.Uint64("seed", 0, "random seed; 0 picks one")

func TestMain(m *testing.M) {
	config := os.Getenv(childEnv)
	if config == "" {
		testutil.PrepareBubbles()
		m.Run()
	} else if err := runChild(config); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func newRand(t *testing.T) *rand.Rand {
	seed := cmp.Or(*seedFlag, rand.Uint64())
	t.Logf("replay with -run '^%s$' -seed %d", t.Name(), seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// The traced workload opens and closes its nodes tracedStarts times, and
// acquires tracedGrants leases each time.
const tracedStarts, tracedGrants = 2, 6

var tracedKeys = []string{"{stock}", "{invoices}", "{mail}"}

// Journal notes, which record what the workload has observed.
const (
	noteOpened  = "opened"  // followed by the node ID and incarnation
	noteGranted = "granted" // followed by the key and token
	noteError   = "error"   // followed by the error text
	noteClosed  = "closed"
)

// A syncPath is one of the two ways in which a member syncs its log; see pebbleutil.NewLogFS.
type syncPath string

const (
	freesProcessor syncPath = "frees processor"
	keepsProcessor syncPath = "keeps processor" // as on a fast disk, or in a saturated process
)

// onBothSyncPaths runs test as a parallel subtest for each syncPath.
func onBothSyncPaths(t *testing.T, test func(*testing.T, syncPath)) {
	for _, path := range []syncPath{freesProcessor, keepsProcessor} {
		t.Run(string(path), func(t *testing.T) {
			t.Parallel()
			test(t, path)
		})
	}
}

// force makes every sync of a log in this process take the path, whatever the load on the machine.
// It returns the number of syncs that have done so.
func (p syncPath) force() *atomic.Int64 {
	var syncs atomic.Int64
	newLogFS := pebbleutil.NewLogFS
	pebbleutil.NewLogFS = func(func() bool) vfs.FS {
		return newLogFS(func() bool {
			syncs.Add(1)
			return p == freesProcessor
		})
	}
	return &syncs
}

type traceConfig struct {
	Nodes         int
	SyncPath      syncPath
	Root, Journal string
	Fault         syscallfault.Fault
}

// runChild runs the traced workload until it completes or a call fails. It needs its own process,
// because tracing cannot be stopped.
func runChild(config string) error {
	var cfg traceConfig
	if err := json.Unmarshal([]byte(config), &cfg); err != nil {
		return err
	}
	journal, err := os.Create(cfg.Journal)
	if err != nil {
		return err
	}
	tracer, err := syscallfault.Start(cfg.Root, journal, cfg.Fault)
	if err != nil {
		return err
	}
	syncs := cfg.SyncPath.force()
	// On the slower disk, the nodes write their logs in the background.
	for _, writeDelay := range [tracedStarts]time.Duration{0, 2 * time.Millisecond} {
		err := withNodes(slices.Repeat([]string{cfg.Root}, cfg.Nodes), writeDelay, func(nodes []*testcluster.Process) error {
			return tracedWorkload(tracer, nodes)
		})
		if err != nil {
			tracer.Note("%s %v", noteError, err)
			break
		}
		if n := syncs.Swap(0); n < tracedGrants {
			return fmt.Errorf("only %d syncs took the path %q, for %d grants", n, cfg.SyncPath, tracedGrants)
		}
		tracer.Note(noteClosed)
	}
	return nil
}

func tracedWorkload(tracer *syscallfault.Tracer, nodes []*testcluster.Process) error {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	for i, node := range nodes {
		tracer.Note("%s %d %d", noteOpened, i+1, node.Coordinator.Status().Member.Incarnation)
	}
	for i := range tracedGrants {
		node, key := nodes[i%len(nodes)].Coordinator, tracedKeys[i%len(tracedKeys)]
		lease, err := node.Acquire(ctx, key)
		if err != nil {
			return err
		}
		tracer.Note("%s %s %d", noteGranted, key, lease.Token())
		if _, err := node.Acquire(ctx, key, coordinator.WithWaitTimeout(time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) {
			_ = lease.ReleaseAsync() // or Close would wait for it
			return fmt.Errorf("acquire a held key: %w", err)
		}
		if err := lease.Release(ctx); err != nil {
			return err
		}
	}
	return nil
}

// withNodes opens an in-process cluster with one node under each root, calls fn
// and closes the cluster.
func withNodes(roots []string, writeDelay time.Duration, fn func([]*testcluster.Process) error) (err error) {
	network := testcluster.NewNetwork(1, func(violation string) { panic(violation) })
	var addresses []string
	for i := range roots {
		addresses = append(addresses, fmt.Sprintf("node-%d:7400", i+1))
	}
	var nodes []*testcluster.Process
	defer func() {
		// Members that close one by one would wait for spares.
		errs := make([]error, len(nodes))
		var closing sync.WaitGroup
		for i, node := range nodes {
			closing.Go(func() { errs[i] = errors.Join(node.Close(), node.Coordinator.Status().Member.StorageErr) })
		}
		closing.Wait()
		err = errors.Join(err, errors.Join(errs...))
	}()
	for i, root := range roots {
		// Open must create and sync the parent directory as well.
		cfg := member.Config{Dir: filepath.Join(root, "parent", fmt.Sprintf("node-%d", i+1)), Size: len(roots), Groups: groups}
		cfg.Logger = slog.New(slog.DiscardHandler)
		if len(roots) > 1 {
			cfg.Cluster = "durability"
			cfg.Storage = member.Persistent
			cfg.Seeds = addresses
			cfg.Advertise = addresses[i]
			cfg.ElectionTimeout, cfg.TLS = 500*time.Millisecond, transport.Insecure
		}
		node := testcluster.NewNode(network, testcluster.Disk{Dir: cfg.Dir}).NewProcess(addresses[i])
		node.Node.SetFaults(func(f *testcluster.Faults) { f.WriteDelay = writeDelay })
		node.Env.SnapshotEntries = 8 // exercise log compaction too
		// With a token clock, tokens would rise even if the log had lost its grants.
		node.Env.TokenClock = func() time.Time { return time.Time{} }
		if !clock.InBubble() {
			node.Env.FileSystems = nil // trace those of production
		}
		if err := node.Open(coordinator.NodeID(i+1), cfg); err != nil {
			return err
		}
		nodes = append(nodes, node)
	}
	return fn(nodes)
}

// trace is the result of one run of the traced workload.
type trace struct {
	root    string
	journal []syscallfault.Operation
	failed  []int // journal indexes of the calls that failed
	final   *replay
}

// runTraced runs the traced workload in a child, which must not crash. Unless the fault was
// injected, it requires the workload to complete.
func runTraced(t *testing.T, nodes int, path syncPath, fault syscallfault.Fault) trace {
	t.Helper()
	dir := testutil.MemoryTempDir(t)
	defer os.RemoveAll(dir) // a sweep runs many times within one test
	cfg := traceConfig{nodes, path, filepath.Join(dir, "root"), filepath.Join(dir, "journal"), fault}
	require.NoError(t, os.Mkdir(cfg.Root, 0o700))
	config, err := json.Marshal(cfg)
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	child := exec.CommandContext(ctx, os.Args[0])
	// By default the race detector delays every exit by a second.
	child.Env = append(os.Environ(), childEnv+"="+string(config), "GORACE=atexit_sleep_ms=0")
	output, err := child.CombinedOutput()
	require.NoError(t, err, "%+v: %s", fault, output)

	tr := trace{root: cfg.Root, final: newReplay(t)}
	data, err := os.ReadFile(cfg.Journal)
	require.NoError(t, err)
	tr.journal, err = syscallfault.ReadJournal(bytes.NewReader(data))
	require.NoError(t, err)
	for i, op := range tr.journal {
		tr.final.apply(op)
		if op.Errno != 0 {
			require.Equal(t, fault.Errno, op.Errno, "error was not injected: %v", op)
			tr.failed = append(tr.failed, i)
		}
	}
	if len(tr.failed) == 0 {
		require.Equal(t, tracedStarts, tr.final.closes, tr.final.err)
		require.EqualValues(t, tracedStarts, tr.final.incarnations[1])
		require.Len(t, tr.final.tokens, len(tracedKeys))
	}
	return tr
}

// replay is the state at some point of a journal: the disk, and everything that
// had been acknowledged to the workload.
type replay struct {
	t            *testing.T
	image        *syscallfault.Image
	incarnations map[int]uint64
	tokens       map[string]token.Token
	closes       int
	err          string
}

func newReplay(t *testing.T) *replay {
	return &replay{t: t, image: syscallfault.NewImage(), incarnations: map[int]uint64{}, tokens: map[string]token.Token{}}
}

func (r *replay) apply(op syscallfault.Operation) {
	require.NoError(r.t, r.image.Apply(op))
	if op.Kind != syscallfault.Note {
		return
	}
	switch note, args, _ := strings.Cut(op.To, " "); note {
	case noteOpened:
		var id int
		var incarnation uint64
		_, err := fmt.Sscan(args, &id, &incarnation)
		require.NoError(r.t, err)
		require.Greater(r.t, incarnation, r.incarnations[id])
		r.incarnations[id] = incarnation
	case noteGranted:
		var key string
		var tok uint64
		_, err := fmt.Sscan(args, &key, &tok)
		require.NoError(r.t, err)
		require.Greater(r.t, token.Token(tok), r.tokens[key])
		r.tokens[key] = token.Token(tok)
	case noteClosed:
		r.closes++
	case noteError:
		r.err = args
	}
}

// requireRecovery opens each node on the data that survives for it. The nodes
// must work, and must not reuse an acknowledged incarnation or token.
func (r *replay) requireRecovery(rng *rand.Rand, desc string, byNode ...syscallfault.Survival) {
	t := r.t
	desc = fmt.Sprintf("%s, surviving data %v", desc, byNode)
	dir := testutil.MemoryTempDir(t)
	defer os.RemoveAll(dir)
	var roots []string
	for i, survival := range byNode {
		roots = append(roots, filepath.Join(dir, strconv.Itoa(i+1)))
		require.NoError(t, r.image.Materialize(roots[i], survival, rng))
	}
	synctest.Test(t, func(t *testing.T) {
		require.NoError(t, withNodes(roots, 0, r.checkRecovered), desc)
	})
	// The cluster would also work if a member had taken its data for corrupt and been replaced.
	replacements, err := filepath.Glob(filepath.Join(dir, "*", "parent", "*", "palisade-2-*"))
	require.NoError(t, err)
	require.Empty(t, replacements, desc)
}

func (r *replay) checkRecovered(nodes []*testcluster.Process) error {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	for i, node := range nodes {
		if got, last := node.Coordinator.Status().Member.Incarnation, r.incarnations[i+1]; got <= last {
			return fmt.Errorf("node %d has incarnation %d after %d", i+1, got, last)
		}
	}
	for i, key := range tracedKeys {
		// The key itself may be locked until its TTL expires. Keys with the same hash
		// tag share a token counter.
		lease, err := nodes[i%len(nodes)].Coordinator.Acquire(ctx, key+"recovered")
		if err != nil {
			return err
		}
		if lease.Token() <= r.tokens[key] {
			return fmt.Errorf("%s has token %v after %v", key, lease.Token(), r.tokens[key])
		}
		if err := lease.Release(ctx); err != nil {
			return err
		}
	}
	for {
		synctest.Wait()
		err := compareReplicas(nodes)
		if err == nil || !wait.Sleep(ctx, 100*time.Millisecond) {
			return err
		}
	}
}

// compareReplicas fails while a replica is behind, and for good if it has skipped an entry or
// applied one twice.
func compareReplicas(nodes []*testcluster.Process) error {
	for group := 1; group <= groups; group++ {
		var dumps []string
		for _, node := range nodes {
			_, dump, err := node.Controls.Dump(group)
			if err != nil {
				return err
			}
			dumps = append(dumps, dump)
		}
		if distinct := slices.Compact(dumps); len(distinct) > 1 {
			return fmt.Errorf("the replicas of group %d differ:\n%s", group, strings.Join(distinct, "\n"))
		}
	}
	return nil
}

func TestPowerLoss_KeepsAcknowledgedState(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	onBothSyncPaths(t, testKeepsAcknowledgedState)
}

func testKeepsAcknowledgedState(t *testing.T, path syncPath) {
	for _, tc := range []struct {
		name           string
		nodes, samples int
		victims        []int
	}{
		{"single node", 1, 36, []int{1}},
		{"all of three", 3, 6, []int{1, 2, 3}},
		{"one of three", 3, 6, []int{2}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			rng := newRand(t)
			journal := runTraced(t, tc.nodes, path, syscallfault.Fault{}).journal
			stride := testutil.ByTier(0, 1+len(journal)/tc.samples, 1)
			r, next, losses := newReplay(t), rng.IntN(stride), 0
			for i, op := range journal {
				r.apply(op)
				// Skip points where nothing was acknowledged or is about to be synced.
				if i < next || op.Kind != syscallfault.Note && i+1 < len(journal) && !r.image.Persists(journal[i+1]) {
					continue
				}
				next = i + stride
				survivals := []syscallfault.Survival{syscallfault.Synced, syscallfault.Prefix, syscallfault.Scattered}
				for _, survival := range history.Shuffled(rng, survivals)[:testutil.ByTier(0, 1, len(survivals))] {
					byNode := slices.Repeat([]syscallfault.Survival{syscallfault.All}, tc.nodes)
					for _, id := range tc.victims {
						byNode[id-1] = survival
					}
					r.requireRecovery(rng, fmt.Sprintf("after operation %d (%v)", i, op), byNode...)
					losses++
				}
			}
			t.Logf("%d power losses in %d operations", losses, len(journal))
			require.Greater(t, losses, tc.samples/4)
		})
	}
}

// A sample of all points may have no torn record, so this test loses power before each sync of a
// write-ahead log or a manifest.
func TestPowerLoss_TornRecord(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	onBothSyncPaths(t, testTornRecord)
}

func testTornRecord(t *testing.T, path syncPath) {
	rng := newRand(t)
	r := newReplay(t)
	losses := 0
	for i, op := range runTraced(t, 1, path, syscallfault.Fault{}).journal {
		hasRecords := filepath.Ext(op.Path) == ".log" || strings.HasPrefix(filepath.Base(op.Path), "MANIFEST-")
		if hasRecords && r.image.Persists(op) {
			r.requireRecovery(rng, fmt.Sprintf("before operation %d (%v)", i, op), syscallfault.Torn)
			losses++
		}
		r.apply(op)
	}
	t.Logf("%d power losses", losses)
	require.Greater(t, losses, tracedStarts*tracedGrants)
}

// When a file operation fails, the node must report the error or
// complete the workload. A power loss after that must lose no acknowledged state.
func TestSyscallFault_ReportedAndRecoverable(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	for name, persistent := range map[string]bool{"once": false, "persistent": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			result := sweepFaults(t, 12, freesProcessor, syscallfault.Fault{Persistent: persistent})
			require.Positive(t, result.errors)
		})
	}
}

// A failed sync loses data even if the next sync succeeds. The node must
// therefore stop at the first failed sync or write instead of retrying it.
func TestSyscallFault_FailedSyncOrWriteIsFatal(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	requireFatal := func(t *testing.T, path syncPath, kind syscallfault.Kind) {
		result := sweepFaults(t, 8, path, syscallfault.Fault{Only: kind})
		require.Empty(t, result.unsafe)
		require.Positive(t, result.errors)
	}
	t.Run("sync", func(t *testing.T) {
		t.Parallel()
		onBothSyncPaths(t, func(t *testing.T, path syncPath) { requireFatal(t, path, syscallfault.Sync) })
	})
	t.Run("write", func(t *testing.T) {
		t.Parallel()
		requireFatal(t, freesProcessor, syscallfault.Write)
	})
}

// A sample of all syncs may include none that takes the syncPath. So this test fails a sync of the
// write-ahead log, at about the time of the first grant. EINTR is a failure too: a sync that was
// interrupted may not have written the data.
func TestSyscallFault_FailedSyncOfLogIsFatal(t *testing.T) {
	testutil.Integration(t)
	t.Parallel()
	onBothSyncPaths(t, func(t *testing.T, path syncPath) {
		syncsBeforeGrant := 0
		for _, op := range runTraced(t, 1, path, syscallfault.Fault{}).journal {
			if op.Kind == syscallfault.Sync {
				syncsBeforeGrant++
			}
			if op.Kind == syscallfault.Note && strings.HasPrefix(op.To, noteGranted) {
				break
			}
		}
		for _, errno := range []syscall.Errno{syscall.EIO, syscall.ENOSPC, syscall.EINTR} {
			requireFatalSyncOfLog(t, path, syscallfault.Fault{Only: syscallfault.Sync, Errno: errno, At: syncsBeforeGrant})
		}
	})
}

// requireFatalSyncOfLog injects the fault at a later sync each time, until it hits a write-ahead
// log. The order of syncs varies between runs, so it may first hit other files.
func requireFatalSyncOfLog(t *testing.T, path syncPath, fault syscallfault.Fault) {
	for ; ; fault.At++ {
		tr := runTraced(t, 1, path, fault)
		require.NotEmpty(t, tr.failed, "no sync of a write-ahead log has failed")
		if failed := tr.journal[tr.failed[0]]; filepath.Ext(failed.Path) == ".log" {
			require.Contains(t, tr.final.err, fault.Errno.Error(), "after %v", failed)
			tr.final.requireRecovery(nil, failed.String(), syscallfault.Synced)
			return
		}
	}
}

// sweepResult counts how the node reacted to the injected faults.
type sweepResult struct {
	errors, ignored int
	unsafe          []string // ignored faults that may have lost data
}

// sweepFaults runs the workload repeatedly and injects the fault at a later call
// each time, until the workload completes before reaching it.
func sweepFaults(t *testing.T, samples int, path syncPath, fault syscallfault.Fault) (result sweepResult) {
	rng := newRand(t)
	calls := 0 // a lower bound, because successful reads are not journaled
	for _, op := range runTraced(t, 1, path, syscallfault.Fault{}).journal {
		if op.Kind != syscallfault.Note && (fault.Only == 0 || op.Kind == fault.Only) {
			calls++
		}
	}
	stride := testutil.ByTier(0, max(1, calls/samples), 1)
	for fault.At = 1 + rng.IntN(stride); ; fault.At += stride {
		if fault.Errno = syscall.EIO; fault.Only == syscallfault.Sync { // other operations wait for space
			fault.Errno = history.Pick(rng, syscall.EIO, syscall.ENOSPC)
		}
		tr := runTraced(t, 1, path, fault)
		if len(tr.failed) == 0 {
			break
		}
		op := tr.journal[tr.failed[0]]
		desc := fmt.Sprintf("%+v at %v", fault, op)
		require.True(t, fault.Persistent || len(tr.failed) == 1, desc)
		switch {
		case tr.final.err != "":
			result.errors++
			cause := fault.Errno.Error()
			if strings.HasSuffix(op.Path, "/raft/LOCK") {
				cause = "lock file" // Dragonboat discards the errno
			}
			require.Contains(t, tr.final.err, cause, desc)
			require.Contains(t, tr.final.err, tr.root, desc)
		default:
			result.ignored++
			require.Equal(t, tracedStarts, tr.final.closes, desc)
			if !safeToIgnore(tr.journal, tr.failed[0]) {
				result.unsafe = append(result.unsafe, desc)
			}
		}
		tr.final.requireRecovery(nil, desc, history.Pick(rng, syscallfault.Synced, syscallfault.Synced, syscallfault.All))
	}
	t.Logf("%d errors, %d faults ignored", result.errors, result.ignored)
	require.Greater(t, result.errors+result.ignored, samples/2)
	return result
}

// safeToIgnore reports whether the failed write or sync at journal[failed] cannot
// have lost data. That holds for the zeros that preallocate a write-ahead log.
// It also holds for a compaction, which keeps its durable inputs when it fails.
// A failed compaction marks the store as failed, so the workload completes only
// if the node was about to close. And it holds for pebbleutil.SyncedFile, which
// has no data and may understate what was synced. See also postponesIdentityUpdate.
func safeToIgnore(journal []syscallfault.Operation, failed int) bool {
	path, data := journal[failed].Path, journal[failed].Data
	if filepath.Base(path) == pebbleutil.SyncedFile {
		return true
	}
	switch filepath.Ext(path) {
	case ".sst":
		return true
	case ".log":
		return len(data) > 0 && len(bytes.Trim(data, "\x00")) == 0
	}
	return postponesIdentityUpdate(journal, failed)
}

// postponesIdentityUpdate reports whether journal[failed] is a sync that found the disk full during
// an update of the identity file. The node may then continue with its previous state. It does not
// repeat the sync, which would prove nothing: its next attempt writes and renames a new file.
func postponesIdentityUpdate(journal []syscallfault.Operation, failed int) bool {
	const tempName = "identity.json.new"
	op := journal[failed]
	if op.Kind != syscallfault.Sync || op.Errno != syscall.ENOSPC {
		return false
	}
	if filepath.Base(op.Path) == tempName {
		// The file may be incomplete, so it must be deleted instead of renamed.
		for _, next := range journal[failed+1:] {
			if next.Path == op.Path {
				return next.Kind == syscallfault.Unlink
			}
		}
		return false
	}
	// Otherwise, this must be the first sync of the directory after the rename.
	for _, previous := range slices.Backward(journal[:failed]) {
		switch {
		case previous.Kind == syscallfault.Sync && previous.Path == op.Path:
			return false
		case previous.Path == filepath.Join(op.Path, tempName):
			return previous.Kind == syscallfault.Rename
		}
	}
	return false
}
