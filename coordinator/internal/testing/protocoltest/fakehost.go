package protocoltest

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// This file provides members without Raft or disks, for the tests of packages
// coordinator, relay and router. The members of a cluster share one state machine per group,
// so proposals commit at once.

// ClusterName is the name of every Cluster.
const ClusterName = "test"

// MaxTTL is the longest TTL in every Cluster.
const MaxTTL = time.Hour

// Cluster is a set of members. Node 1 leads all groups at first.
type Cluster struct {
	Config protocol.Cluster // may be changed before use
	Hosts  map[statemachine.NodeID]*Host

	mu       sync.Mutex // held while a Sink runs, as in package raftnode
	machines []*statemachine.Machine
	leader   protocol.LeaderInfo
	applied  wait.Signal
}

// Address returns the address at which a member listens.
func Address(id statemachine.NodeID) string { return fmt.Sprintf("n%d:1", id) }

// NewCluster returns an empty cluster with three members, two groups and an election timeout of
// one second.
func NewCluster(generation uint64) *Cluster { return NewSizedCluster(generation, 3, 2) }

// NewSizedCluster is like New. It places group g on members g, g+1 and g+2, wrapping around.
func NewSizedCluster(generation uint64, members, groups int) *Cluster {
	c := &Cluster{
		Config: protocol.Cluster{
			ID: catalog.ClusterID(1 + generation), Generation: generation, Groups: groups, ElectionTimeout: time.Second, MaxTTL: MaxTTL,
			Version: 1, Members: map[statemachine.NodeID]string{},
		},
		Hosts:  map[statemachine.NodeID]*Host{},
		leader: protocol.LeaderInfo{Leader: 1, Term: 1},
	}
	for id := statemachine.NodeID(1); int(id) <= members; id++ {
		c.Config.Members[id], c.Hosts[id] = Address(id), &Host{c: c, id: id}
	}
	for i := range c.Config.Groups {
		var placement protocol.Placement
		for offset := range min(3, members) {
			placement.Stable = append(placement.Stable, statemachine.NodeID((i+offset)%members+1))
		}
		c.Config.Placement = append(c.Config.Placement, placement)
		c.machines = append(c.machines, statemachine.New(statemachine.Bootstrap{Group: statemachine.GroupID(i + 1)}))
		for _, h := range c.Hosts {
			h.tables = append(h.tables, protocol.NewFanout[protocol.Sink]())
		}
	}
	return c
}

// Apply commits a batch and returns its index.
func (c *Cluster) Apply(group statemachine.GroupID, batch statemachine.Batch) statemachine.Index {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.machines[group-1]
	index := m.Meta().Applied + 1
	events := m.Apply(index, batch)
	for _, h := range c.Hosts {
		h.tables[group-1].Publish(index, events)
	}
	c.applied.Broadcast()
	return index
}

// Machine returns the state of a group. The caller must not use it while a batch is applied.
func (c *Cluster) Machine(group statemachine.GroupID) *statemachine.Machine {
	return c.machines[group-1]
}

// SetLeader starts a new term in all groups. The ID 0 means no leader.
func (c *Cluster) SetLeader(id statemachine.NodeID) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.leader = protocol.LeaderInfo{Leader: id, Term: c.leader.Term + 1}
	for _, h := range c.Hosts {
		h.reportLocked(c.leader)
	}
}

// ReportLeader changes only this member's view of the leader.
func (h *Host) ReportLeader(info protocol.LeaderInfo) {
	h.c.mu.Lock()
	defer h.c.mu.Unlock()
	h.reportLocked(info)
}

func (h *Host) reportLocked(info protocol.LeaderInfo) {
	for _, table := range h.tables {
		for _, s := range table.Subscribers() {
			s.Leader(info)
		}
	}
}

// Host implements protocol.Host.
type Host struct {
	LowDisk atomic.Bool
	// Linearizable reads and proposals so far.
	Reads, Proposals atomic.Int64
	LastChange       atomic.Pointer[protocol.AdminRequest] // a membership change or revocation

	c      *Cluster
	id     statemachine.NodeID
	lag    atomic.Int64
	tables []*protocol.Fanout[protocol.Sink]
}

// SetLag delays later linearizable reads by d. Unless d is 0, proposals time out.
func (h *Host) SetLag(d time.Duration) { h.lag.Store(int64(d)) }

// Listen passes the member's inbound requests to serve, until the returned endpoint is closed.
func (h *Host) Listen(t testing.TB, network *memnet.Network, serve func(*netstream.Request)) *netstream.Endpoint {
	t.Helper()
	endpoint := NewEndpoint(t, network, Address(h.id), transport.Identity{Cluster: ClusterName, Node: uint64(h.id)})
	if _, err := endpoint.Listen(t.Context(), Address(h.id)); err != nil {
		t.Fatal(err)
	}
	endpoint.Serve(serve)
	return endpoint
}

// NewEndpoint returns an endpoint without TLS, which is closed when the test ends.
func NewEndpoint(t testing.TB, network *memnet.Network, address string, self transport.Identity) *netstream.Endpoint {
	t.Helper()
	endpoint, err := netstream.New(t.Context(), netstream.Config{Identity: self, TLS: transport.Insecure, Network: network.Host(address)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(endpoint.Close)
	return endpoint
}

// Subscribers returns the number of subscriptions in all groups.
func (h *Host) Subscribers() (n int) {
	h.c.mu.Lock()
	defer h.c.mu.Unlock()
	for _, table := range h.tables {
		n += len(table.Subscribers())
	}
	return n
}

// Subscribe implements protocol.Replicas.
func (h *Host) Subscribe(group statemachine.GroupID, owner statemachine.Owner, sink protocol.Sink) (cancel func()) {
	h.c.mu.Lock()
	defer h.c.mu.Unlock()
	h.tables[group-1].Subscribe(h.c.machines[group-1], owner, sink)
	sink.Leader(h.c.leader)
	return func() {
		h.c.mu.Lock()
		defer h.c.mu.Unlock()
		h.tables[group-1].Unsubscribe(owner, sink)
	}
}

// Propose implements protocol.Replicas.
func (h *Host) Propose(group statemachine.GroupID, data []byte, timeout time.Duration, done func(error)) {
	h.Proposals.Add(1)
	if h.lag.Load() > 0 {
		time.AfterFunc(timeout, func() { done(context.DeadlineExceeded) })
		return
	}
	batch, err := statemachine.DecodeBatch(data)
	if err == nil {
		h.c.Apply(group, batch)
	}
	done(err)
}

// LogBytes implements protocol.Replicas. A Host has no log.
func (h *Host) LogBytes() uint64 { return 0 }

// RequestCredit implements protocol.LocalReplicas. There is always room.
func (h *Host) RequestCredit(_ statemachine.GroupID, onCredit func(protocol.Credit)) {
	onCredit(protocol.Credit{Bytes: protocol.MaxBatchBytes})
}

// Query implements protocol.Host.
func (h *Host) Query(ctx context.Context, group statemachine.GroupID, q protocol.Query) (protocol.Result, error) {
	if q.Linearizable {
		h.Reads.Add(1)
		select {
		case <-time.After(time.Duration(h.lag.Load())):
		case <-ctx.Done():
			return protocol.Result{}, ctx.Err()
		}
	}
	if q.IsWatch() {
		if err := h.WaitKey(ctx, group, q.Key.Key, q.Key.Unchanged); err != nil {
			return protocol.Result{}, err
		}
	}
	h.c.mu.Lock()
	defer h.c.mu.Unlock()
	return q.Eval(h.c.machines[group-1]), nil
}

// WaitKey implements protocol.Replicas.
func (h *Host) WaitKey(ctx context.Context, group statemachine.GroupID, key string, digest uint64) error {
	for {
		applied := h.c.applied.Next()
		if result, _ := h.Query(ctx, group, protocol.Query{Key: &protocol.KeyQuery{Key: key}}); result.Key.Digest() != digest {
			return nil
		}
		select {
		case <-applied:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Admin implements protocol.Host. The version in the status is the last log index of group 1
// when the call began.
func (h *Host) Admin(ctx context.Context, r protocol.AdminRequest) (protocol.AdminResult, error) {
	if r.Change != (catalog.Change{}) || r.Revoke != nil || r.Detached != nil {
		h.LastChange.Store(&r)
	}
	before, _ := h.Query(ctx, 1, protocol.Query{})
	_, err := h.Query(ctx, 1, protocol.Query{Linearizable: !r.Stale})
	return protocol.AdminResult{Status: catalog.Status{Version: uint64(before.Index)}}, err
}

// Accepting implements protocol.Host.
func (h *Host) Accepting() error {
	if h.LowDisk.Load() {
		return protocol.ErrDiskSpace
	}
	return nil
}

// Start implements protocol.Host.
func (h *Host) Start(func(error)) error { return nil }

// Local implements protocol.Host.
func (h *Host) Local() (protocol.Local, <-chan struct{}) {
	return protocol.Local{Replicas: h, Cluster: h.c.Config}, nil
}

// Close implements protocol.Host.
func (h *Host) Close() error { return nil }

// Holders implements protocol.Host.
func (h *Host) Holders(group statemachine.GroupID, claims []statemachine.Claim) (holders []statemachine.Holder) {
	h.c.mu.Lock()
	defer h.c.mu.Unlock()
	for _, claim := range claims {
		if holder, ok := h.c.machines[group-1].Holder(claim.Key); ok {
			holders = append(holders, holder)
		}
	}
	return holders
}

// Status implements protocol.Host.
func (h *Host) Status(statemachine.GroupID) protocol.GroupStatus { return protocol.GroupStatus{} }

// HotKeys implements protocol.Host.
func (h *Host) HotKeys(statemachine.GroupID) []protocol.HotKey { return nil }

// ApplyingSince implements protocol.Host.
func (h *Host) ApplyingSince(statemachine.GroupID) (time.Time, bool) { return time.Time{}, false }

// Health implements protocol.Host.
func (h *Host) Health() protocol.Health { return protocol.Health{Admitted: true} }

// Membership implements protocol.Host.
func (h *Host) Membership() catalog.Status { return catalog.Status{} }

// HasReplica implements protocol.Host.
func (h *Host) HasReplica(statemachine.GroupID) bool { return true }

// Resign implements protocol.Host.
func (h *Host) Resign(context.Context) {}

// Disconnect implements protocol.Host.
func (h *Host) Disconnect() {}

// SetReady implements protocol.Host.
func (h *Host) SetReady() {}

// BeginHandover implements protocol.Host.
func (h *Host) BeginHandover() {}

// WaitHandover implements protocol.Host. There is no spare to wait for.
func (h *Host) WaitHandover(context.Context) error { return nil }
