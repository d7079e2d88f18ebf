package relay

import (
	"math"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

// cluster returns the description of the cluster for c's peer.
func (c *serverConn) cluster() *protocol.Cluster {
	cluster := *c.s.latest.Load()
	cluster.Policy = c.policy.Load()
	return &cluster
}

// policyChanged tells the peer of its new policy, and ends its reads. It does not block.
//
// A watch would otherwise go on waiting, and its answer would show when a hidden key changes. The
// process repeats the reads, and those that it may still make then succeed.
func (c *serverConn) policyChanged() {
	c.queueCluster()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, cancel := range c.reads {
		cancel()
	}
}

// checkRead explains why p does not allow q, or returns "".
func (c *serverConn) checkRead(p *policy.Policy, q protocol.Query) (denied string) {
	key, single := q.SingleKey()
	switch {
	case p == nil:
	case single && !p.MayRead(key):
		return policy.ExplainRead(c.process.Client, key)
	case q.List != nil && len(p.Readable(q.List.Prefix)) == 0:
		return policy.ExplainList(c.process.Client, q.List.Prefix)
	}
	return ""
}

// read runs a query that has nothing to wait for, and returns the part of the result that the peer
// may see. The query has passed checkRead, but the policy may have changed since.
func (c *serverConn) read(group statemachine.GroupID, q protocol.Query) (protocol.Result, error) {
	p := c.policy.Load()
	if denied := c.checkRead(p, q); denied != "" {
		return protocol.Result{Denied: denied}, nil
	}
	if p != nil && q.List != nil {
		return c.readPage(group, q, p.Readable(q.List.Prefix))
	}
	result, err := c.s.replicas.Query(c.ctx, group, q)
	p.Redact(result.WaitQueues, c.s.secret[:])
	if q.Policy != nil {
		result.Policy = p
	}
	return result, err
}

// readPage reads the page of q from the given prefixes, which are sorted and disjoint. The index of
// the result is that of the oldest state that it has read.
func (c *serverConn) readPage(group statemachine.GroupID, q protocol.Query, prefixes []string) (protocol.Result, error) {
	page := protocol.Result{Index: math.MaxUint64}
	remaining := *q.List
	q.List = &remaining
	for _, prefix := range prefixes {
		remaining.Prefix = prefix
		part, err := c.s.replicas.Query(c.ctx, group, q)
		if err != nil {
			return protocol.Result{}, err
		}
		page.Index = min(page.Index, part.Index)
		page.Page = append(page.Page, part.Page...)
		if part.More {
			page.More = true
			break
		}
		// Once the page is full, the remaining prefixes are read with a limit of 0, which only sets
		// More.
		for _, key := range part.Page {
			remaining.Limit = max(0, remaining.Limit-key.Items())
		}
	}
	return page, nil
}
