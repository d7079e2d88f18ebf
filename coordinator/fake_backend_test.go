package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/statemachine"
)

// fakeBackend applies proposals directly to in-memory state machines. It has no
// leader loop, so the groups never expire a lease.
type fakeBackend struct {
	protocol.Host // methods that the tests do not use
	cluster       protocol.Cluster
	owner         statemachine.Owner

	mu       sync.Mutex
	machines map[statemachine.GroupID]*statemachine.Machine
	sink     func(statemachine.GroupID) protocol.Sink
	faults   map[statemachine.GroupID]proposalFault

	// The test goroutine may set these between calls.
	queryErr, acceptErr error
	queryDelay          time.Duration
	disconnected        bool // events are dropped
	applyingSince       time.Time
}

// proposalFault replaces the handling of a proposal.
type proposalFault func(apply func(), done func(error))

const fakeMaxTTL = 2 * time.Hour

var errInjected = errors.New("injected failure")

func dropProposal(func(), func(error))          {}
func rejectProposal(_ func(), done func(error)) { done(errInjected) }

// openFake opens a coordinator with two groups on a fakeBackend. It must be called
// inside a synctest bubble.
func openFake(t *testing.T, cfg Config) (*Coordinator, *fakeBackend) {
	cfg.Groups = 2
	cfg = cfg.withDefaults()
	c := newCoordinator(cfg, statemachine.Process{Node: 1}, hooks.From(t.Context()))
	b := &fakeBackend{
		cluster: protocol.Cluster{
			ID: 1, Groups: cfg.Groups, ElectionTimeout: cfg.ElectionTimeout, MaxTTL: fakeMaxTTL,
			Version: 1, Members: map[statemachine.NodeID]string{1: ""},
		},
		owner:    c.secret.Owner(),
		machines: map[statemachine.GroupID]*statemachine.Machine{},
		faults:   map[statemachine.GroupID]proposalFault{},
	}
	for id := statemachine.GroupID(1); int(id) <= cfg.Groups; id++ {
		b.machines[id] = statemachine.New(statemachine.Bootstrap{Group: id})
		b.cluster.Placement = append(b.cluster.Placement, protocol.Placement{Stable: []statemachine.NodeID{1}})
	}
	require.NoError(t, c.start(b, nil, nil))
	t.Cleanup(func() { require.NoError(t, c.Close()) })
	synctest.Wait()
	return c, b
}

// runFake runs test in a synctest bubble with the default configuration.
func runFake(t *testing.T, test func(*testing.T, *Coordinator, *fakeBackend)) {
	synctest.Test(t, func(t *testing.T) {
		c, b := openFake(t, Config{})
		test(t, c, b)
	})
}

// With two groups, key1 belongs to group 1 and key2 to group 2.
const key1, key2 = "a", "naïve"

// setFault applies fault to all later proposals to group. nil removes it.
func (b *fakeBackend) setFault(group statemachine.GroupID, fault proposalFault) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.faults[group] = fault
}

func (b *fakeBackend) Propose(group statemachine.GroupID, data []byte, _ time.Duration, done func(error)) {
	batch, err := statemachine.DecodeBatch(data)
	if err != nil {
		panic(err)
	}
	b.mu.Lock()
	fault := b.faults[group]
	b.mu.Unlock()
	if fault != nil {
		fault(func() { b.apply(group, batch) }, done)
		return
	}
	b.apply(group, batch)
	done(nil)
}

func (b *fakeBackend) apply(group statemachine.GroupID, batch statemachine.Batch) {
	b.mu.Lock()
	defer b.mu.Unlock()
	m := b.machines[group]
	index := m.Meta().Applied + 1
	if events := m.Apply(index, batch); len(events) > 0 && !b.disconnected {
		b.sink(group).Applied(index, slices.Clone(events))
	}
}

func (b *fakeBackend) Query(ctx context.Context, group statemachine.GroupID, q protocol.Query) (protocol.Result, error) {
	if b.queryDelay > 0 && !wait.Sleep(ctx, b.queryDelay) {
		return protocol.Result{}, ctx.Err()
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	result := q.Eval(b.machines[group])
	if q.List != nil {
		for key := range b.machines[group].Keys() {
			result.List = q.List.Insert(result.List, key)
		}
	}
	return result, b.queryErr
}

func (b *fakeBackend) Start(l protocol.Listener) error {
	l.SetCluster(b.cluster)
	b.sink = l.Sink
	for id, m := range b.machines {
		l.Sink(id).Installed(m.SessionState(b.owner))
	}
	return nil
}

func (b *fakeBackend) ApplyingSince(statemachine.GroupID) (time.Time, bool) {
	return b.applyingSince, !b.applyingSince.IsZero()
}

func (b *fakeBackend) Holders(group statemachine.GroupID, claims []statemachine.Claim) []statemachine.Holder {
	b.mu.Lock()
	defer b.mu.Unlock()
	if holder, ok := b.machines[group].Holder(claims[0].Key); ok {
		return []statemachine.Holder{holder}
	}
	return nil
}

func (b *fakeBackend) Status(statemachine.GroupID) protocol.GroupStatus {
	return protocol.GroupStatus{}
}
func (b *fakeBackend) Health() protocol.Health              { return protocol.Health{Admitted: true} }
func (b *fakeBackend) Membership() catalog.Status           { return catalog.Status{} }
func (b *fakeBackend) HasReplica(statemachine.GroupID) bool { return true }
func (b *fakeBackend) Accepting() error                     { return b.acceptErr }
func (b *fakeBackend) Resign(context.Context)               {}
func (b *fakeBackend) Disconnect()                          {}
func (b *fakeBackend) Close() error                         { return nil }

func mustAcquire(t *testing.T, c *Coordinator, key string, opts ...AcquireOption) *Lease {
	t.Helper()
	lease, err := c.Acquire(t.Context(), key, opts...)
	require.NoError(t, err)
	return lease
}

// spawn runs fn in a goroutine and returns once that goroutine blocks or exits.
func spawn(fn func() error) <-chan error {
	result := make(chan error, 1)
	go func() { result <- fn() }()
	synctest.Wait()
	return result
}

func spawnAcquire(ctx context.Context, c *Coordinator, keys []string, opts ...AcquireOption) <-chan error {
	return spawn(func() error {
		_, err := c.AcquireAll(ctx, keys, opts...)
		return err
	})
}

// recorder collects events. Read it after Close.
type recorder []Event

func (r *recorder) Observe(e Event) { *r = append(*r, e) }
