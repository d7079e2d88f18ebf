//go:build unix

package e2e

import (
	"errors"
	"fmt"
	"maps"
	"net/rpc"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
)

// faultKind is a fault that the torture test can inject.
type faultKind struct {
	name         string
	inject       func(*nemesis) fault
	needsHealthy bool // inject works only while no other fault is active
	restarts     bool // the fault restarts a process
	killsLeader  bool // the fault picks its target by leadership, even one that is never to be restarted
	client       bool // the fault targets clients instead of members
}

// fault is an injected fault. Any field may be nil.
type fault struct {
	heal      func()
	settle    func()      // called once all faults are healed
	verify    func()      // called after the cluster has recovered
	hadEffect func() bool // nil means true
}

// noFault is returned if a fault cannot be injected in the current state.
var noFault = fault{hadEffect: func() bool { return false }}

var processFaults = []faultKind{
	{name: "kill one member", inject: (*nemesis).killOne, restarts: true},
	{name: "kill all members", inject: (*nemesis).killAll, restarts: true},
	{name: "kill leader", inject: (*nemesis).killLeader, needsHealthy: true, restarts: true, killsLeader: true},
	{name: "kill during startup", inject: (*nemesis).killDuringStartup, restarts: true},
	{name: "kill during shutdown", inject: (*nemesis).killDuringShutdown, restarts: true},
	{name: "pause shorter than TTL", inject: (*nemesis).pauseShort},
	{name: "pause longer than TTL", inject: (*nemesis).pauseLong, needsHealthy: true},
	{name: "pause all members", inject: (*nemesis).pauseAll},
	{name: "rolling restart", inject: (*nemesis).rollingRestart, needsHealthy: true, restarts: true},
	{name: "client: pause longer than TTL", inject: (*nemesis).pauseLong, needsHealthy: true, client: true},
	{name: "client: clean restart", inject: (*nemesis).rollingRestart, needsHealthy: true, restarts: true, client: true},
}

var networkFaults = []faultKind{
	{name: "one-way partition", inject: (*nemesis).partitionOneWay},
	{name: "two-way partition", inject: (*nemesis).partitionTwoWay},
	{name: "isolate member", inject: disruptNode(stall)},
	{name: "blackhole member", inject: disruptNode(discard)},
	{name: "reset connections", inject: disruptNode(reset)},
	{name: "abandon connections", inject: (*nemesis).abandonConnections},
	{name: "stall replies", inject: (*nemesis).stallReplies},
	{name: "slow network", inject: (*nemesis).slowNetwork},
	{name: "flapping network", inject: (*nemesis).flap},
}

// clientFaults can be injected on top of any other fault.
var clientFaults = []faultKind{
	{name: "client: kill", inject: (*nemesis).killOne, restarts: true, client: true},
	{name: "client: kill during startup", inject: (*nemesis).killDuringStartup, restarts: true, client: true},
	{name: "client: kill during shutdown", inject: (*nemesis).killDuringShutdown, restarts: true, client: true},
	{name: "client: pause shorter than TTL", inject: (*nemesis).pauseShort, client: true},
	{name: "client: partition from some members", inject: (*nemesis).partitionClient, client: true},
	{name: "client: isolate", inject: disruptNode(stall), client: true},
	{name: "client: blackhole", inject: disruptNode(discard), client: true},
	{name: "client: reset connections", inject: disruptNode(reset), client: true},
	{name: "client: stall replies", inject: (*nemesis).stallClientReplies, client: true},
	{name: "client: flapping network", inject: (*nemesis).flap, client: true},
}

// membershipChanges run in the background, on top of other faults. A round has at most one.
var membershipChanges = []faultKind{
	{name: "membership: resize", inject: (*nemesis).changeSize},
	{name: "membership: hand over", inject: (*nemesis).handOver, restarts: true},
	{name: "membership: remove", inject: (*nemesis).removeMember},
	wipeAndReplace,
	{name: "membership: lose most disks", inject: (*nemesis).loseMajority, restarts: true},
	{name: "membership: corrupt and replace", inject: (*nemesis).corruptMember, restarts: true},
}

var wipeAndReplace = faultKind{name: "membership: wipe and replace", inject: (*nemesis).replaceMember, restarts: true}

// ensureSpare starts another node if the cluster needs all as members.
func (n *nemesis) ensureSpare() {
	if len(n.ids) == n.size {
		n.restart(n.newNode())
	}
}

// changeSize alternates between three members and four. More would cost too much CPU time.
func (n *nemesis) changeSize() fault {
	if n.size > member.DefaultSize {
		return n.inBackground(n.resize(n.size - 1))
	}
	n.ensureSpare()
	return n.inBackground(n.resize(n.size + 1))
}

// pickMember picks a healthy node that has replicas. It omits tmpfsNode, whose disk may be full.
func (n *nemesis) pickMember() (id nodeID, ok bool) {
	ids := slices.DeleteFunc(n.withReplicas(n.healthy()), func(id nodeID) bool { return id == tmpfsNode })
	if len(ids) == 0 {
		return 0, false
	}
	id = history.Pick(n.rng, ids...)
	n.logf("the member is node %d", id)
	return id, true
}

func (n *nemesis) removeMember() fault {
	id, ok := n.pickMember()
	if !ok {
		return noFault
	}
	n.ensureSpare()
	return n.inBackground(n.admin.send("RemoveMember", n.sample(id).NodeID, nil))
}

// handOver shuts down a member and deletes its data directory, as the rollout of a Deployment does.
// The seeds are fixed, so its successor takes its address.
func (n *nemesis) handOver() fault {
	id, ok := n.pickMember()
	if !ok {
		return noFault
	}
	n.ensureSpare()
	p := n.remove(id)
	shutdown := p.send("Shutdown", nil, nil)
	return fault{settle: func() {
		// Other faults can keep the node from releasing its leases, but not from returning.
		var returned rpc.ServerError
		if err := awaitCall(shutdown, waitTimeout/2); errors.As(err, &returned) {
			n.logf("node %d: %v", id, err)
		} else {
			require.NoError(n.t, err, "node %d", id)
		}
		p.kill()
		require.NoError(n.t, os.RemoveAll(n.dataDir(id)))
		n.restart(id)
	}}
}

func (n *nemesis) replaceMember() fault {
	return n.replaceAfter(func(dir string) { require.NoError(n.t, os.RemoveAll(dir)) })
}

// replaceAfter kills a member, calls destroy with its data directory, and restarts it. The cluster
// must repair itself before the round can end.
func (n *nemesis) replaceAfter(destroy func(dir string)) fault {
	id, ok := n.pickMember()
	if !ok {
		return noFault
	}
	n.kill(id)
	destroy(n.dataDir(id))
	n.restart(id)
	return fault{}
}

// loseMajority restarts most or all nodes with empty data directories. Unless each group keeps a
// majority of its stores, the nodes must start another cluster: on an operator's command, or by
// themselves if the storage is ephemeral.
func (n *nemesis) loseMajority() fault {
	ids := history.Shuffled(n.rng, n.healthy())
	_, err := os.Stat(n.ballastPath())
	if diskFull := err == nil; diskFull || len(ids) < n.replicas() {
		return noFault
	}
	// After the loss of all volumes, a new cluster would not wait for the old leases.
	if !n.config.Ephemeral || n.rng.IntN(2) == 0 {
		ids = ids[1:]
	}
	before := n.sample(ids[0]).ClusterID
	n.loseDisks(ids...)
	n.restarted = append(n.restarted, ids...)
	f := fault{hadEffect: func() bool { return n.sample(ids[0]).ClusterID != before }}
	if !n.config.Ephemeral {
		f.settle = func() { n.running[ids[0]].call("RecoverIfLost", nil, nil) }
	}
	return f
}

// inBackground lets a call run until all faults are healed, and then requires it to succeed.
func (n *nemesis) inBackground(call *rpc.Call) fault {
	wait.Sleep(n.ctx, n.randomTTLs(0, 0.1)) // varies the step that the next fault interrupts
	return fault{settle: func() { require.NoError(n.t, awaitCall(call, waitTimeout)) }}
}

// victim picks a healthy node.
func (n *nemesis) victim() nodeID { return history.Pick(n.rng, n.healthy()...) }

// restart starts nodes. Their workers start once all faults are healed.
func (n *nemesis) restart(ids ...nodeID) {
	n.start(history.Shuffled(n.rng, ids)...)
	n.restarted = append(n.restarted, ids...)
}

func (n *nemesis) killNodes(ids ...nodeID) fault {
	for _, id := range ids {
		n.kill(id)
	}
	return fault{heal: func() { n.restart(ids...) }}
}

func (n *nemesis) killOne() fault { return n.killNodes(n.victim()) }

func (n *nemesis) killAll() fault { return n.killNodes(n.healthy()...) }

// killLeader kills the node that leads the most groups, and verifies that at
// least that many elections follow.
func (n *nemesis) killLeader() fault {
	var victim nodeID
	led := 0
	for _, id := range n.ids {
		if s := n.sample(id); s.GroupsLed > led {
			victim, led = id, s.GroupsLed
		}
	}
	require.NotZero(n.t, led, "healthy cluster has no leader")
	cluster := n.sample(victim).ClusterID
	want := n.termSum() + uint64(led)
	f := n.killNodes(victim)
	f.verify = func() {
		testutil.Poll(n.t, fmt.Sprintf("elections in the %d groups that node %d led", led, victim), func() bool {
			for id := range n.running {
				n.sample(id)
			}
			return n.termSum() >= want || n.sample(victim).ClusterID != cluster // another fault has ended the cluster
		})
	}
	return f
}

func (n *nemesis) killDuringStartup() fault {
	id := n.victim()
	f := n.killNodes(id)
	for range 1 + n.rng.IntN(4) {
		n.spawn(id).send("Open", n.nodeConfig(id), nil)
		time.Sleep(time.Duration(n.rng.Int64N(int64(400 * time.Millisecond))))
		n.remove(id).kill()
	}
	return f
}

func (n *nemesis) killDuringShutdown() fault {
	id := n.victim()
	n.sample(id)
	n.running[id].send("Shutdown", nil, nil)
	time.Sleep(time.Duration(n.rng.Int64N(int64(300 * time.Millisecond))))
	n.remove(id).kill()
	return fault{heal: func() { n.restart(id) }}
}

// pauseNodes stops processes for at least d. Healing resumes them one by one.
func (n *nemesis) pauseNodes(d time.Duration, ids ...nodeID) fault {
	for _, id := range ids {
		n.paused[id] = true
		n.running[id].pause()
	}
	wait.Sleep(n.ctx, d)
	return fault{heal: func() {
		for i, id := range history.Shuffled(n.rng, ids) {
			if i > 0 {
				wait.Sleep(n.ctx, n.randomTTLs(0, 0.1))
			}
			delete(n.paused, id)
			n.running[id].signal(syscall.SIGCONT)
		}
	}}
}

func (n *nemesis) pauseShort() fault { return n.pauseNodes(n.randomTTLs(0.1, 0.5), n.victim()) }

func (n *nemesis) pauseAll() fault { return n.pauseNodes(n.randomTTLs(0.1, 1.5), n.healthy()...) }

// pauseLong pauses a node until another node has taken over one of its keys and
// written to it. The paused holder then writes too, and must be fenced off.
func (n *nemesis) pauseLong() fault {
	id := n.victim()
	var held []HeldKey
	n.running[id].call("HoldKeys", 2, &held)
	pause := n.pauseNodes(0, id)
	n.waitForTakeover(held)
	wait.Sleep(n.ctx, n.randomTTLs(0, 0.5))
	before := n.register.staleWrites()
	return fault{
		heal: func() {
			pause.heal()
			n.running[id].call("ResumeWorkers", nil, nil)
		},
		verify: func() { require.Greater(n.t, n.register.staleWrites(), before, "paused holder was not fenced off") },
	}
}

func (n *nemesis) rollingRestart() fault {
	for _, id := range history.Shuffled(n.rng, n.targets) {
		n.stop("Shutdown", id)
		n.start(id)
		n.startWorkers(id)
	}
	return fault{}
}

// setModes sets the modes of the proxies until the fault is healed.
func setModes(up, down mode, proxies ...*proxy) fault {
	affected := func() (total int64) {
		for _, p := range proxies {
			total += p.affected.Load()
		}
		return total
	}
	before := affected()
	for _, p := range proxies {
		p.set(up, down)
	}
	return fault{
		heal: func() {
			for _, p := range proxies {
				p.heal()
			}
		},
		hadEffect: func() bool { return affected() > before },
	}
}

// disrupt applies an action to both directions of the proxies.
func disrupt(a action, proxies ...*proxy) fault {
	return setModes(mode{action: a}, mode{action: a}, proxies...)
}

func disruptNode(a action) func(*nemesis) fault {
	return func(n *nemesis) fault { return disrupt(a, n.randomNodeProxies()...) }
}

// randomNodeProxies returns the proxies to and from a random target. Half of the
// time it omits those from clients to a member, which then stays reachable but
// cannot serve them.
func (n *nemesis) randomNodeProxies() (proxies []*proxy) {
	id := history.Pick(n.rng, n.targets...)
	for _, peer := range history.Pick(n.rng, n.ids, n.all()) {
		proxies = append(proxies, n.proxies[link{id, peer}], n.proxies[link{peer, id}])
	}
	return slices.DeleteFunc(proxies, func(p *proxy) bool { return p == nil })
}

// partitionClient disconnects a client from one or two members.
func (n *nemesis) partitionClient() fault {
	return disrupt(history.Pick(n.rng, stall, discard), history.Shuffled(n.rng, n.randomNodeProxies())[:1+n.rng.IntN(2)]...)
}

// stallClientReplies lets a client's proposals commit but withholds the results.
func (n *nemesis) stallClientReplies() fault {
	return setModes(mode{}, mode{action: stall}, n.randomNodeProxies()...)
}

// abandonConnections breaks the open connections of a member for good, without closing them.
func (n *nemesis) abandonConnections() fault {
	n.abandonProxied(n.victim())
	return fault{}
}

func (n *nemesis) partitionOneWay() fault {
	ids := history.Shuffled(n.rng, n.ids)
	return disrupt(stall, n.proxies[link{ids[0], ids[1]}])
}

func (n *nemesis) partitionTwoWay() fault {
	ids := history.Shuffled(n.rng, n.ids)
	return disrupt(stall, n.proxies[link{ids[0], ids[1]}], n.proxies[link{ids[1], ids[0]}])
}

// stallReplies withholds the replies on connections that one member dials. Raft
// connections have replies only in the handshake, so it first resets them.
func (n *nemesis) stallReplies() fault {
	ids := history.Shuffled(n.rng, n.ids)
	proxies := []*proxy{n.proxies[link{ids[0], ids[1]}], n.proxies[link{ids[0], ids[2]}]}
	disrupt(reset, proxies...)
	return setModes(mode{}, mode{action: stall}, proxies...)
}

// slowNetwork delays all traffic by up to a quarter of the election timeout.
func (n *nemesis) slowNetwork() fault {
	slow := func() mode {
		return mode{delay: time.Millisecond + time.Duration(n.rng.Int64N(int64(n.config.ElectionTimeout/4)))}
	}
	return setModes(slow(), slow(), slices.Collect(maps.Values(n.proxies))...)
}

// flap disconnects a node briefly, several times.
func (n *nemesis) flap() fault {
	proxies := n.randomNodeProxies()
	hadEffect := false
	for range 3 + n.rng.IntN(5) {
		f := disrupt(history.Pick(n.rng, stall, reset), proxies...)
		wait.Sleep(n.ctx, n.randomTTLs(0.01, 0.1))
		f.heal()
		wait.Sleep(n.ctx, n.randomTTLs(0.01, 0.1))
		hadEffect = hadEffect || f.hadEffect()
	}
	return fault{hadEffect: func() bool { return hadEffect }}
}

// tmpfsNode is the node whose disk the torture test fills.
const tmpfsNode nodeID = 3

func (n *nemesis) ballastPath() string { return filepath.Join(n.nodeDir(tmpfsNode), "ballast") }

// diskFaults mounts a small tmpfs for tmpfsNode and returns the fault that fills
// it. It returns nil if the mount fails.
func (n *nemesis) diskFaults() []faultKind {
	dir := n.nodeDir(tmpfsNode)
	if out, err := exec.Command("mount", "-t", "tmpfs", "-o", "size=640m,mode=700", "tmpfs", dir).CombinedOutput(); err != nil {
		n.t.Logf("skipping the full-disk fault: %v: %s", err, out)
		return nil
	}
	n.t.Cleanup(func() {
		if n.t.Failed() {
			_ = os.Remove(n.ballastPath())
			assert.NoError(n.t, os.CopyFS(dir+"-copy", os.DirFS(dir)))
		}
		out, err := exec.Command("umount", dir).CombinedOutput()
		assert.NoError(n.t, err, "%s", out)
	})
	return []faultKind{{name: "full disk", inject: (*nemesis).fillDisk, needsHealthy: true, restarts: true}}
}

// fillDisk fills a node's disk until the node reports low space, and then
// completely. The node must wait until healing frees the space.
func (n *nemesis) fillDisk() fault {
	p := n.running[tmpfsNode]
	n.growBallast(member.MinFreeDiskBytes / 2)
	testutil.Poll(n.t, "low disk space", func() bool { return n.sample(tmpfsNode).DiskLow })
	wait.Sleep(n.ctx, n.randomTTLs(0.2, 0.5))
	n.growBallast(0)
	require.False(n.t, p.exitsWithin(n.randomTTLs(0.5, 1.5)), "node %d exited on a full disk", tmpfsNode)
	if n.rng.IntN(2) == 0 {
		n.logf("restart on the full disk")
		n.kill(tmpfsNode)
		n.growBallast(0)
		n.restart(tmpfsNode)
	}
	return fault{heal: func() {
		require.NoError(n.t, os.Remove(n.ballastPath()))
		testutil.Poll(n.t, "the node to recover", func() bool { return !n.sample(tmpfsNode).DiskLow })
	}}
}

// growBallast extends the ballast file until at most wantFree bytes are free.
func (n *nemesis) growBallast(wantFree uint64) {
	file, err := os.OpenFile(n.ballastPath(), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(n.t, err)
	defer file.Close()
	chunk := make([]byte, 1<<20)
	for {
		free, err := datadir.FreeBytes(n.nodeDir(tmpfsNode))
		require.NoError(n.t, err)
		if free <= wantFree {
			return
		}
		_, err = file.Write(chunk[:min(uint64(len(chunk)), free-wantFree)])
		if errors.Is(err, syscall.ENOSPC) {
			return
		}
		require.NoError(n.t, err)
	}
}
