package clustersim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/raftnode"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/token"
)

// eventually repeats check until it succeeds. It fails the run after the progress timeout.
func (r *run) eventually(what string, check func(context.Context) error) {
	r.within(r.progressTimeout(), what, check)
}

// within is like eventually, with another timeout.
func (r *run) within(timeout time.Duration, what string, check func(context.Context) error) {
	ctx, cancel := context.WithTimeout(r.ctx, timeout)
	defer cancel()
	for {
		err := check(ctx)
		if err == nil {
			return
		}
		require.NoError(r.t, ctx.Err(), "%s: %v", what, err)
		time.Sleep(r.ElectionTimeout / 2)
	}
}

// checkProgress checks that the cluster works again after the faults have healed.
func (r *run) checkProgress() {
	r.finishRollout()
	if r.needsRecovery {
		r.recover()
	}
	if r.Ephemeral {
		r.checkHeals()
	}
	r.checkSize()
	r.eventually("finish membership changes", func(ctx context.Context) error {
		// A replacement is pending only once the cluster has seen the new store.
		for _, n := range r.members {
			if err := n.process.Coordinator.Status().Member.Err; err != nil {
				return fmt.Errorf("%v: %w", n, err)
			}
		}
		return admin.WaitReconciled(ctx, r.admin.process.Coordinator)
	})
	for _, n := range r.nodes() {
		r.checkAcquires(n)
	}
	for _, n := range r.members {
		r.eventually(fmt.Sprint("catch up on ", n), func(ctx context.Context) error {
			status := n.process.Coordinator.Status()
			if err := errors.Join(status.Err, status.Member.Err, status.Member.DiskErr, status.Member.StorageErr); err != nil {
				return err
			}
			return n.process.Controls.CatchUp(ctx)
		})
		r.waitUntilReady(n)
	}
	for _, n := range r.clients {
		n.process.Overloading.Store(false)
	}
	r.needsRecovery = false
	r.patience = 0
	r.cluster = r.admin.process.Coordinator.Status().ClusterID
	r.healthy = true
	r.mayLoseQuorum = false
	r.soleMember = nil
	if r.size == 1 {
		r.soleMember = r.activeMembers()[0]
	}
	r.damaged = nil
	r.logf("progress")
}

// checkAcquires checks that n can acquire and release free keys.
func (r *run) checkAcquires(n *node) {
	keys := r.pickFreeKeys(n)
	r.eventually(fmt.Sprint("get a free key on ", n), func(ctx context.Context) error {
		// A member notices freed disk space only at its next check, and fails calls until then.
		set, err := n.process.Coordinator.AcquireAll(ctx, keys)
		if err != nil {
			return err
		}
		return set.Release(ctx)
	})
}

// checkUnavailable checks that an isolated member stops reporting that it is available.
func (r *run) checkUnavailable(n *node) {
	if n.client {
		return
	}
	r.reached.add("isolated members checked", 1)
	r.eventually(fmt.Sprint("notice the isolation of ", n), func(context.Context) error {
		if n.process.Coordinator.Available() == nil {
			return errors.New("it is available")
		}
		return nil
	})
}

// checkSlowMemberFollows checks that a member that has found itself slow gives up the
// leadership of all groups, and does not get it back while it is slow.
func (r *run) checkSlowMemberFollows(n *node) {
	status := n.process.Coordinator.Status
	if !status().Member.Slow {
		return
	}
	r.reached.add("slow members checked", 1)
	time.Sleep(2 * r.ElectionTimeout) // until its peers know, they may transfer groups to it
	follows := func(context.Context) error {
		s := status()
		for _, g := range s.Groups {
			if s.Member.Slow && g.Leader == n.id {
				return fmt.Errorf("it leads group %d", g.Group)
			}
		}
		return nil
	}
	r.eventually(fmt.Sprint("move leadership away from the slow ", n), follows)
	// If a group were transferred to it, it would step down again at once, and polling Status
	// would miss that.
	before := r.network.Monitor.TakeoverRequests(n.id)
	for end := time.Now().Add(2 * r.TTL); time.Now().Before(end); {
		time.Sleep(r.ElectionTimeout / 2)
		if !status().Member.Slow {
			return
		}
		require.Equal(r.t, before, r.network.Monitor.TakeoverRequests(n.id), "a group was transferred to the slow %v", n)
	}
}

// acquire acquires a free key in a healthy cluster. A process that has seen a full disk
// fails calls until its next check of that member, so acquire repeats such a call.
func (r *run) acquire(p *process, key string, opts ...coordinator.AcquireOption) (lease *coordinator.Lease) {
	what := fmt.Sprintf("acquire %q on %s in a healthy cluster", key, p.Name)
	r.eventually(what, func(ctx context.Context) (err error) {
		lease, err = p.Coordinator.Acquire(ctx, key, opts...)
		if !errors.Is(err, coordinator.ErrDiskSpace) {
			require.NoError(r.t, err, what)
		}
		return err
	})
	return lease
}

// pickFreeKeys returns one key in each of a few random groups. The keys contain the name of
// n's process, so a lease that an earlier process left behind does not block them.
func (r *run) pickFreeKeys(n *node) (keys []string) {
	tags := history.Shuffled(r.rng, r.freeTags)
	for _, tag := range tags[:min(len(tags), maxWorkloadGroups)] {
		keys = append(keys, tag+n.process.Name)
	}
	return keys
}

// checkSettled stops the workers. All keys must then become free, and the replicas equal.
func (r *run) checkSettled() {
	r.logf("stop workers")
	for _, n := range r.nodes() {
		n.process.stopWorkers()
	}
	r.checkScenariosEnd()
	r.eventually("free all keys", func(context.Context) error {
		for _, n := range r.nodes() {
			status := n.process.Coordinator.Status()
			if status.Requests > 0 {
				return fmt.Errorf("%v has %d open requests", n, status.Requests)
			}
			for _, g := range status.Groups {
				if g.Hosted && g.Keys > 0 {
					_, dump, _ := n.process.Controls.Dump(g.Group)
					return fmt.Errorf("group %d on %v has keys in use:\n%s", g.Group, n, dump)
				}
			}
		}
		return nil
	})
	r.countRepairs(r.checkPlacement())
	r.checkSharedLeaders()
	for group := 1; group <= r.Groups; group++ {
		r.checkReplicas(group)
	}
}

// checkReplicas waits until the replicas of a group are at one index, and checks that they agree.
func (r *run) checkReplicas(group int) {
	r.eventually(fmt.Sprint("apply the same entries in group ", group), func(context.Context) error { return r.compareReplicas(group) })
}

// compareReplicas fails the run if two replicas differ at the same index. It returns an error
// if they are at different indexes.
func (r *run) compareReplicas(group int) error {
	dumps := map[uint64]string{}
	replicas := 0
	for _, n := range r.activeMembers() {
		index, dump, err := n.process.Controls.Dump(group)
		if errors.Is(err, raftnode.ErrUnknownGroup) {
			continue
		}
		require.NoError(r.t, err)
		if other, ok := dumps[index]; ok {
			require.Equal(r.t, other, dump, "group %d at index %d on %v", group, index, n)
		}
		dumps[index] = dump
		replicas++
	}
	if want := r.replicaCount(); replicas != want {
		return fmt.Errorf("%d replicas are running, want %d", replicas, want)
	}
	if len(dumps) != 1 {
		return fmt.Errorf("replicas are at %d different indexes", len(dumps))
	}
	return nil
}

// checkHistory checks the calls of all workers. It must be called outside the bubble: the
// timeout would otherwise be in virtual time, which does not advance during the search.
func (r *run) checkHistory(t *testing.T) {
	records := r.recorder.Records()
	r.reached.addHistory(records, &r.counters)
	for _, at := range r.losses {
		endLeasesAt(records, at)
	}
	require.NoError(t, history.Check(records, time.Minute))
}

// register implements history.Register.
type register struct {
	mu     sync.Mutex
	guard  token.Guard
	values map[string]string
}

// delay makes an access take time. Accesses at one instant of virtual time would all count
// as concurrent, and the search for their order would take exponential time.
func (*register) delay() { time.Sleep(time.Microsecond + rand.N(100*time.Microsecond)) }

func (r *register) Read(key string, t token.Token) (value string, err error) {
	r.delay()
	r.mu.Lock()
	defer r.mu.Unlock()
	err = r.guard.Read(token.Write{Resource: key, Token: t}, func() error {
		value = r.values[key]
		return nil
	})
	return value, err
}

func (r *register) Write(key string, t token.Token, value string) error {
	r.delay()
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.guard.Accept(token.Write{Resource: key, Token: t}); err != nil {
		return err
	}
	if r.values == nil {
		r.values = map[string]string{}
	}
	r.values[key] = value
	return nil
}
