package raftnode

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/testing/syscallfault"
	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/statemachine"
)

// recordEnv tells a child process in which directory to record its workload.
const recordEnv = "RAFTNODE_TEST_RECORD"

// recording replays the file operations of a child process.
type recording struct {
	t       *testing.T
	random  *rand.Rand
	journal []syscallfault.Operation
	image   *syscallfault.Image
	notes   []string // notes replayed so far
	dir     string   // holds the crash images
}

// record runs the current test in a child process and returns its journal.
func record(t *testing.T) *recording {
	t.Helper()
	testutil.Integration(t)
	dir := t.TempDir()
	child := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$", "-test.timeout=3m")
	child.Env = append(os.Environ(), recordEnv+"="+dir)
	output, err := child.CombinedOutput()
	require.NoError(t, err, "%s", output)
	f, err := os.Open(filepath.Join(dir, "journal"))
	require.NoError(t, err)
	defer f.Close()
	journal, err := syscallfault.ReadJournal(f)
	require.NoError(t, err)

	t.Logf("%d operations", len(journal))
	return &recording{
		t: t, random: rand.New(rand.NewPCG(testutil.Seed(t), 0)), journal: journal,
		image: syscallfault.NewImage(), dir: testutil.MemoryTempDir(t),
	}
}

// startRecording starts journaling file operations under root. It returns a nil
// Tracer in the parent process.
func startRecording(t *testing.T) (root string, w *syscallfault.Tracer) {
	t.Helper()
	dir := os.Getenv(recordEnv)
	if dir == "" {
		return "", nil
	}
	root = filepath.Join(dir, "root")
	require.NoError(t, os.Mkdir(root, 0o700))
	journal, err := os.Create(filepath.Join(dir, "journal"))
	require.NoError(t, err)
	w, err = syscallfault.Start(root, journal, syscallfault.Fault{})
	require.NoError(t, err)
	return root, w
}

// endRecording exits a successful child, because tracing cannot be stopped.
func endRecording(t *testing.T) {
	if !t.Failed() {
		os.Exit(0)
	}
}

// crashPoints replays the journal and calls fn, in virtual time, at a sample of the points that
// follow a note or precede a change of the durable state. The nightly tier uses all such
// points. It returns the number of calls.
func (r *recording) crashPoints(samples int, fn func(*recording)) (seen int) {
	r.t.Helper()
	all := 0
	for _, o := range r.journal {
		if o.Kind == syscallfault.Note || o.Kind == syscallfault.Sync {
			all++
		}
	}
	every := testutil.ByTier(1+all/samples, 1+all/samples, 1)
	n := r.random.IntN(every)
	for i, o := range r.journal {
		require.NoError(r.t, r.image.Apply(o), "operation %d", i)
		if o.Kind == syscallfault.Note {
			r.notes = append(r.notes, o.To)
		}
		if o.Kind != syscallfault.Note && i+1 < len(r.journal) && !r.image.Persists(r.journal[i+1]) {
			continue
		}
		if n++; n%every == 0 {
			seen++
			synctest.Test(r.t, func(t *testing.T) {
				inBubble := *r
				inBubble.t = t
				fn(&inBubble)
			})
		}
	}
	return seen
}

// crashImage writes the files that a power loss at the current point could leave.
func (r *recording) crashImage(mode syscallfault.Survival) string {
	r.t.Helper()
	dir := filepath.Join(r.dir, "left")
	require.NoError(r.t, os.RemoveAll(dir))
	require.NoError(r.t, r.image.Materialize(dir, mode, r.random))
	return dir
}

const powerGroups = 2

func powerCluster(t *testing.T, n int) *cluster {
	return newCluster(t, n, withGroups(powerGroups), withConfig(func(cfg *Config) { cfg.SnapshotEntries = 6 }))
}

// workload records every acknowledged state in the journal.
type workload struct {
	*cluster
	watch *syscallfault.Tracer
}

// Note prefixes. Each is followed by the group; stateNote also has a state dump.
const (
	sentNote  = "sent to"
	stateNote = "state of"
)

// do sends commands and records the resulting state. There are no other senders.
func (w *workload) do(p *peer, group statemachine.GroupID, commands ...statemachine.Command) {
	w.t.Helper()
	if p.sessions[group-1] == 0 {
		w.watch.Note("%s %d", sentNote, group)
		p.open(group)
		w.state(p, group)
	}
	w.watch.Note("%s %d", sentNote, group)
	p.send(group, commands...)
	w.state(p, group)
}

func (w *workload) state(p *peer, group statemachine.GroupID) {
	w.t.Helper()
	w.watch.Note("%s %d\n%s", stateNote, group, p.read(group))
}

// run acquires, queues, cancels and releases in both groups.
func (w *workload) run(p *peer, rounds int) {
	w.t.Helper()
	for round := range rounds {
		group := statemachine.GroupID(1 + round%powerGroups)
		first, second := p.seq+1, p.seq+2
		p.seq += 2
		key := fmt.Sprintf("key %d", round/4)
		acquire := func(seq statemachine.Seq) statemachine.Acquire {
			return statemachine.Acquire{
				Seq: seq, Claims: []statemachine.Claim{{Key: key, Mode: statemachine.Exclusive}}, Wait: true, TTL: time.Hour,
			}
		}
		w.do(p, group, acquire(first))
		w.do(p, group, acquire(second))
		switch round % 4 {
		case 0:
			w.do(p, group, statemachine.Cancel{Seq: second})
		case 1, 2:
			w.do(p, group, statemachine.Release{Seq: first})
			w.do(p, group, statemachine.Release{Seq: second})
		}
	}
}

// indexFields matches the dump fields that a new leader's first entry may shift.
var indexFields = regexp.MustCompile(` (applied|used)=\d+`)

func normalizeDump(dump string) string { return indexFields.ReplaceAllString(dump, "") }

// validStates returns the states that a group may have after a crash at the
// current point: the last recorded state and, if a batch was in flight, the next
// one.
func (r *recording) validStates(group statemachine.GroupID) (valid []string) {
	r.t.Helper()
	state, sent := fmt.Sprintf("%s %d\n", stateNote, group), fmt.Sprintf("%s %d", sentNote, group)
	last, inFlight := "", false
	for _, note := range r.notes {
		if dump, ok := strings.CutPrefix(note, state); ok {
			last, inFlight = dump, false
		}
		inFlight = inFlight || note == sent
	}
	valid = append(valid, last)
	if !inFlight {
		return valid
	}
	for at, notes := 0, 0; at < len(r.journal); at++ {
		if r.journal[at].Kind != syscallfault.Note {
			continue
		}
		if notes++; notes <= len(r.notes) {
			continue
		}
		if dump, ok := strings.CutPrefix(r.journal[at].To, state); ok {
			return append(valid, dump)
		}
	}
	return valid
}

// checkRecovery starts n nodes on a crash image. It verifies that every
// acknowledged change was applied exactly once and that the cluster accepts
// requests.
func (r *recording) checkRecovery(dir string, n int, at string) {
	r.t.Helper()
	c := powerCluster(r.t, n)
	c.dir = dir
	for _, p := range c.peers {
		p.incarnation = 10 // higher than any recorded incarnation
		require.NoError(r.t, p.start(), at)
	}
	for group := statemachine.GroupID(1); group <= powerGroups; group++ {
		valid := r.validStates(group)
		for _, p := range c.peers {
			found := normalizeDump(p.read(group))
			if len(valid) == 1 && valid[0] == "" {
				continue // nothing was sent yet
			}
			same := false
			for _, state := range valid {
				same = same || found == normalizeDump(state) || state == "" && strings.Contains(found, "counter=0")
			}
			require.True(r.t, same, "%s: node %d has\n%s\nwant\n%s", at, p.id, found, strings.Join(valid, "\nor\n"))
		}
	}
	for _, p := range c.peers {
		p.acquire(1, "after recovery", time.Hour)
	}
	for _, p := range c.peers {
		p.stop()
	}
}

// The crash points include those during a restart.
func TestPowerLoss_SingleNode(t *testing.T) {
	if root, watch := startRecording(t); watch != nil {
		c := powerCluster(t, 1)
		c.dir = root
		p, e := c.peers[1], workload{c, watch}
		require.NoError(t, os.Mkdir(p.dir(), 0o700))
		require.NoError(t, osutil.SyncDir(root))
		require.NoError(t, p.start())
		e.run(p, 8)
		p.stop()
		require.NoError(t, p.start())
		e.run(p, 6)
		endRecording(t)
		return
	}
	t.Parallel()
	r := record(t)
	modes := []syscallfault.Survival{syscallfault.Synced, syscallfault.Prefix, syscallfault.Scattered}
	seen := r.crashPoints(36, func(r *recording) {
		for _, mode := range modes {
			if mode == syscallfault.Synced || testutil.ByTier(false, false, true) || r.random.IntN(len(modes)) == 0 {
				r.checkRecovery(r.crashImage(mode), 1, fmt.Sprintf("%d notes, %v", len(r.notes), mode))
			}
		}
	})
	require.Greater(t, seen, 12)
	t.Logf("checked %d crash points", seen)
}

// promise is Raft state that a node has revealed in a message and must therefore
// have persisted: its term, its vote or its log position.
type promise struct {
	From, Group, Term uint64
	Vote              uint64 // 0 if the message is not a vote
	Index             uint64 // acknowledged log index, or 0
}

const promiseNote = "promise "

// promiseIn returns the promise in m. PreVote messages carry a future term and
// promise nothing.
func promiseIn(m raftpb.Message) (promise, bool) {
	p := promise{From: m.From, Group: m.ShardID, Term: m.Term}
	switch m.Type {
	case raftpb.RequestPreVote, raftpb.RequestPreVoteResp:
		return p, false
	case raftpb.RequestVote:
		p.Vote = m.From // a candidate votes for itself
	case raftpb.RequestVoteResp:
		if !m.Reject {
			p.Vote = m.To
		}
	case raftpb.ReplicateResp:
		if !m.Reject {
			p.Index = m.LogIndex
		}
	}
	return p, p.Term > 0
}

// check verifies the promise against the recovered Raft state.
func (p promise) check(state raftpb.State, last uint64) error {
	switch {
	case state.Term < p.Term:
		return fmt.Errorf("the term went back to %d", state.Term)
	case p.Vote != 0 && state.Term == p.Term && state.Vote != p.Vote:
		return fmt.Errorf("the vote is for %d", state.Vote)
	case p.Index != 0 && state.Term == p.Term && last < p.Index:
		return fmt.Errorf("the log ends at %d", last)
	}
	return nil
}

// promises returns the promises that node made before the current point.
func (r *recording) promises(node statemachine.NodeID) (made []promise) {
	r.t.Helper()
	for _, note := range r.notes {
		text, ok := strings.CutPrefix(note, promiseNote)
		if !ok {
			continue
		}
		var p promise
		require.NoError(r.t, json.Unmarshal([]byte(text), &p))
		if p.From == uint64(node) {
			made = append(made, p)
		}
	}
	return made
}

// checkPromises starts one node on a crash image and verifies its promises. It
// returns the number of promises and of votes among them.
func (r *recording) checkPromises(dir string, node statemachine.NodeID, at string) (all, votes int) {
	r.t.Helper()
	c := powerCluster(r.t, threeNodes)
	c.dir = dir
	p := c.peers[node]
	require.NoError(r.t, p.start(), "%s: node %d", at, node)
	for _, promised := range r.promises(node) {
		reader, err := p.node.engine.host.GetLogReader(promised.Group)
		require.NoError(r.t, err)
		state, _ := reader.NodeState()
		_, last := reader.GetRange()
		require.NoError(r.t, promised.check(state, last), "%s: %+v", at, promised)
		all++
		if promised.Vote != 0 {
			votes++
		}
	}
	p.stop()
	return all, votes
}

const threeNodes = 3

// recordThree runs a three-node workload with leader changes in the child
// process.
func recordThree(t *testing.T, root string, watch *syscallfault.Tracer) {
	c := powerCluster(t, threeNodes)
	c.dir = root
	var seen sync.Map
	withTap(func(m raftpb.Message, _ func()) bool {
		if p, ok := promiseIn(m); ok {
			if _, duplicate := seen.LoadOrStore(p, true); !duplicate {
				text, err := json.Marshal(p)
				assert.NoError(t, err)
				watch.Note("%s%s", promiseNote, text)
			}
		}
		return false
	})(c)
	for _, p := range c.peers {
		require.NoError(t, os.Mkdir(p.dir(), 0o700))
	}
	require.NoError(t, osutil.SyncDir(root))
	for _, p := range c.peers {
		require.NoError(t, p.start())
	}
	e := workload{c, watch}
	for round := range 4 {
		p := c.peers[statemachine.NodeID(1+round%threeNodes)]
		e.run(p, 2)
		for group := statemachine.GroupID(1); group <= powerGroups; group++ {
			c.transfer(group, p)
		}
	}
	endRecording(t)
}

// A node that loses all unsynced data must still have every term, vote and log
// entry that it acknowledged to a peer.
func TestPowerLoss_KeepsRaftState(t *testing.T) {
	if root, watch := startRecording(t); watch != nil {
		recordThree(t, root, watch)
		return
	}
	t.Parallel()
	r := record(t)
	all, votes := 0, 0
	seen := r.crashPoints(36, func(r *recording) {
		node := statemachine.NodeID(1 + r.random.IntN(threeNodes))
		if len(r.promises(node)) == 0 {
			return
		}
		a, v := r.checkPromises(r.crashImage(syscallfault.Synced), node, fmt.Sprintf("after %d notes", len(r.notes)))
		all, votes = all+a, votes+v
	})
	t.Logf("checked %d promises, including %d votes, at %d crash points", all, votes, seen)
	require.Greater(t, seen, 12)
	require.Greater(t, all, 100)
	require.Positive(t, votes)
}

// Acknowledged changes must survive when all three nodes lose power at once.
func TestPowerLoss_AllNodes(t *testing.T) {
	if root, watch := startRecording(t); watch != nil {
		recordThree(t, root, watch)
		return
	}
	t.Parallel()
	r := record(t)
	seen := r.crashPoints(6, func(r *recording) {
		mode := syscallfault.Survival(r.random.IntN(int(syscallfault.All)))
		r.checkRecovery(r.crashImage(mode), threeNodes, fmt.Sprintf("after %d notes, %v", len(r.notes), mode))
	})
	require.Greater(t, seen, 3)
	t.Logf("checked %d crash points", seen)
}
