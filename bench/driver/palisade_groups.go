package driver

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/palisade-go/palisade/bench/process"
	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

// Counters reports the node's counters.
func (n *palisadeNode) Counters(_ process.Empty, c *Counters) error {
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	c.Allocated = memory.TotalAlloc
	c.Syncs = n.throttle.syncs.Load()
	c.LogBusy = n.throttle.busy()
	return nil
}

// Counters implements Counter.
func (c *palisadeCluster) Counters(ctx context.Context) ([]Counters, error) {
	return process.CallAll[Counters](ctx, c.nodes, "Counters")
}

// Terms reports the term of each group.
func (n *palisadeNode) Terms(_ process.Empty, terms *[]uint64) error {
	for _, g := range n.node.Status().Groups {
		*terms = append(*terms, g.Term)
	}
	return nil
}

// Terms implements ApplicationHost.
func (c *palisadeCluster) Terms(ctx context.Context) ([]uint64, error) {
	byMember, err := process.CallAll[[]uint64](ctx, c.nodes, "Terms")
	if err != nil {
		return nil, err
	}
	highest := byMember[0]
	for _, terms := range byMember {
		for group, term := range terms {
			highest[group] = max(highest[group], term)
		}
	}
	return highest, nil
}

// Tags reports a hash tag for each group. The tags have the same length.
func (n *palisadeNode) Tags(_ process.Empty, tags *[]string) error {
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	defer cancel()
	*tags = make([]string, len(n.node.Status().Groups))
	for i := 0; slices.Contains(*tags, ""); i++ {
		tag := fmt.Sprintf("{%03d}", i)
		info, err := n.node.Inspect(ctx, tag)
		if err != nil {
			return err
		}
		(*tags)[info.Group-1] = tag
	}
	return nil
}

// Tags implements Tagger.
func (c *palisadeCluster) Tags(ctx context.Context) ([]string, error) {
	if c.tags == nil {
		if err := c.nodes[0].Call(ctx, "Tags", process.Empty{}, &c.tags); err != nil {
			return nil, err
		}
	}
	return c.tags, nil
}

// Settled reports whether the node's groups have leaders, and those with the same replicas
// have the same one.
func (n *palisadeNode) Settled(_ process.Empty, settled *bool) error {
	s := n.node.Status()
	cluster := admin.DescribeLocal(n.node)
	leaders := map[string]coordinator.NodeID{} // by replica set
	for _, g := range s.Groups {
		if !g.Hosted {
			continue
		}
		voters := fmt.Sprint(slices.Sorted(slices.Values(cluster.Groups[g.Group-1].Voters)))
		if other, seen := leaders[voters]; g.Leader == 0 || seen && other != g.Leader {
			return nil
		}
		leaders[voters] = g.Leader
	}
	*settled = true
	return nil
}

const (
	settleTimeout  = time.Minute
	settleInterval = 20 * time.Millisecond
)

// waitSettled waits until the members have finished gathering the leaders. Before that, a
// workload would measure the transfers, and "the leader" would not be one member.
func (c *palisadeCluster) waitSettled(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	for {
		settled, err := process.CallAll[bool](ctx, c.nodes, "Settled")
		if err != nil {
			return fmt.Errorf("wait for groups with the same replicas to share a leader: %w", err)
		}
		if !slices.Contains(settled, false) {
			return nil
		}
		time.Sleep(settleInterval)
	}
}
