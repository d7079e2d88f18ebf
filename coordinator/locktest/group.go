package locktest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/member"
)

// Group returns the group that owns key. Groups are numbered from 1. It fails the
// test if no node is running.
func (c *Cluster) Group(key string) int {
	c.t.Helper()
	all := c.running()
	if len(all) == 0 {
		c.t.Fatalf("locktest: Group(%q): no node is running", key)
	}
	// Until a node has joined, it knows only its own Config.Groups.
	joined := slices.IndexFunc(all, func(r *instance) bool { return r.Controls.Groups() > 0 })
	return all[max(0, joined)].Controls.Group(key)
}

// groups returns the number of groups, or 0 if no running node has joined the cluster.
func (c *Cluster) groups() (groups int) {
	for _, r := range c.running() {
		groups = max(groups, r.Controls.Groups())
	}
	return groups
}

// KeyIn returns a key of the form "prefix-N" that belongs to group. The result is
// deterministic. It fails the test if there is no such group.
func (c *Cluster) KeyIn(group int, prefix string) string {
	c.t.Helper()
	const tries = 1 << 16 // a group has at least 16 of 4096 slots
	for i := range tries {
		if key := fmt.Sprintf("%s-%d", prefix, i); c.Group(key) == group {
			return key
		}
	}
	c.t.Fatalf("locktest: no key belongs to group %d", group)
	return ""
}

// Leader returns the ID of the node that leads the key's group, or 0 if there is
// none. A node counts as leader if it and a majority of the group's voters
// report it as the leader of the latest term.
func (c *Cluster) Leader(key string) int {
	c.t.Helper()
	return c.leaderOf(c.Group(key))
}

func (c *Cluster) leaderOf(group int) int {
	type claim struct{ leader, term uint64 }
	votes := make(map[coordinator.NodeID]claim)
	var latest claim
	for _, r := range c.running() {
		var at claim
		at.leader, at.term = r.Controls.Leader(group)
		if at.leader == 0 {
			continue
		}
		votes[coordinator.NodeID(r.id)] = at
		if at.term > latest.term {
			latest = at
		}
	}
	if latest.leader == 0 || votes[coordinator.NodeID(latest.leader)] != latest {
		return 0
	}
	groups := admin.DescribeLocal(c.Node(int(latest.leader)).Coordinator()).Groups
	if group > len(groups) {
		return 0
	}
	voters, agreed := groups[group-1].Voters, 0
	for _, id := range voters {
		if votes[id] == latest {
			agreed++
		}
	}
	if agreed < catalog.Quorum(len(voters)) {
		return 0
	}
	return int(latest.leader)
}

// WaitLeader blocks until [Cluster.Leader] is nonzero and returns it. It returns
// an error if ctx is done first.
func (c *Cluster) WaitLeader(ctx context.Context, key string) (int, error) {
	c.t.Helper()
	group := c.Group(key)
	leader := 0
	err := c.Await(ctx, fmt.Sprintf("a leader for key %q", key), func() bool {
		leader = c.leaderOf(group)
		return leader != 0
	})
	return leader, err
}

// transferRetry is the interval between leadership transfer attempts. A leader with a pending
// transfer ignores new requests for up to one election timeout.
const transferRetry = member.DefaultElectionTimeout / 2

// MoveLeader transfers leadership of the key's group to the given node, which must
// be one of its voters. It retries until that node is the leader, and returns an
// error if ctx is done first.
//
// Members normally give all their groups one leader, which would undo the move. After the first
// call, they no longer do.
func (c *Cluster) MoveLeader(ctx context.Context, key string, to int) error {
	c.t.Helper()
	c.Node(to)
	c.pinned.Store(true)
	group := c.Group(key)
	for {
		leader, err := c.WaitLeader(ctx, key)
		if err != nil {
			return err
		}
		if leader == to {
			return nil
		}
		if r := c.Node(leader).current(); r != nil {
			// Transfers are best effort. One fails if the target has unapplied entries.
			_ = r.Controls.TransferLeadership(group, uint64(to))
		}
		attempt, cancel := context.WithTimeout(ctx, transferRetry)
		err = c.Await(attempt, fmt.Sprintf("node %d to lead the group of %q", to, key), func() bool {
			return c.leaderOf(group) == to
		})
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
	}
}

// Dump is the state of one group's replica on one node.
type Dump struct {
	Node  int
	Index uint64 // last applied log index
	Text  string // human-readable; equal on all replicas at the same index
}

// Dumps returns the state of a group's replica on each running node that has one,
// ordered by node ID. It fails the test if a replica cannot be read.
func (c *Cluster) Dumps(group int) []Dump {
	c.t.Helper()
	dumps, err := c.dumps(group)
	if err != nil {
		c.t.Fatalf("locktest: %v", err)
	}
	return dumps
}

func (c *Cluster) dumps(group int) ([]Dump, error) {
	var dumps []Dump
	for _, r := range c.running() {
		index, text, err := r.Controls.Dump(group)
		if errors.Is(err, raftnode.ErrUnknownGroup) && group >= 1 && group <= c.groups() {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("dump group %d on node %d: %w", group, r.id, err)
		}
		dumps = append(dumps, Dump{r.id, index, text})
	}
	return dumps, nil
}

// WaitEqualDumps blocks until the running replicas of each group have applied the
// same log index, and compares their states. It returns an error if two states
// differ or ctx is done first.
func (c *Cluster) WaitEqualDumps(ctx context.Context) error {
	var errs []error
	for group := 1; group <= c.groups(); group++ {
		var failed error
		err := c.Await(ctx, fmt.Sprintf("the replicas of group %d to reach the same index", group), func() bool {
			dumps, err := c.dumps(group)
			if err == nil {
				err = compareDumps(group, dumps)
			}
			failed = err
			return err != nil || sameIndex(dumps)
		})
		errs = append(errs, failed, err)
	}
	return errors.Join(errs...)
}

// compareDumps returns an error if two dumps with the same index differ.
func compareDumps(group int, dumps []Dump) error {
	first := make(map[uint64]Dump)
	for _, d := range dumps {
		other, seen := first[d.Index]
		if !seen {
			first[d.Index] = d
			continue
		}
		if other.Text != d.Text {
			return fmt.Errorf("group %d at index %d differs between node %d and node %d:\n%s", group, d.Index, other.Node, d.Node, firstDifference(other.Text, d.Text))
		}
	}
	return nil
}

func sameIndex(dumps []Dump) bool {
	for _, d := range dumps {
		if d.Index != dumps[0].Index {
			return false
		}
	}
	return true
}

// firstDifference formats the first line at which a and b differ.
func firstDifference(a, b string) string {
	left, right := strings.Split(a, "\n"), strings.Split(b, "\n")
	for i := 0; i < len(left) || i < len(right); i++ {
		var l, r string
		if i < len(left) {
			l = left[i]
		}
		if i < len(right) {
			r = right[i]
		}
		if l != r {
			return fmt.Sprintf("line %d\n- %s\n+ %s", i+1, l, r)
		}
	}
	return "no difference"
}
