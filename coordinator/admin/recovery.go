package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/recoveryrpc"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/transport"
)

// EveryMember is the value of RecoveryOptions.Replicas that stores each group on every member, up to 7.
const EveryMember = -1

// pollInterval is the time between the rounds of Execute.
const pollInterval = 500 * time.Millisecond

// RecoveryOptions says what to recover from and what to change. Zero fields keep the current values.
type RecoveryOptions struct {
	// Lost lists the members whose data directories are lost, including those that run again with an
	// empty one. The old directories must never run again.
	Lost []coordinator.NodeID
	// LostNames lists further lost members by name, as [Cluster.Lookup] accepts it.
	LostNames []string

	// Size is the number of members: 1, or 3 to 64. Only a recovery can return it to 1. For other
	// values, [Resize] ends no lease.
	Size int

	// Groups, Replicas and MaxTTL replace the settings that member.Config had at the bootstrap. The
	// members' configurations need not be updated. Replicas is 3, 5, 7 or EveryMember.
	Groups   int
	Replicas int
	MaxTTL   time.Duration

	// Force recovers a cluster although every group has a quorum and no setting changes, or although no
	// node knows the old cluster. In that case, leave Lost empty.
	Force bool

	// Wait is how long the new cluster grants no locks. The default and minimum is
	// 1.05 × (MaxTTL + min(MaxTTL, 1 minute)) of the old cluster, which allows for lock-delays and
	// clock drift. If no member has its data, their Config.MaxTTL is used; set Wait if the
	// cluster's value was higher.
	Wait time.Duration

	// HoldersStopped declares that no process, member or client, still relies on a lease from the old
	// cluster. The default and minimum of Wait are then zero.
	HoldersStopped bool
}

// RecoveryMember is a member of the new cluster.
type RecoveryMember struct {
	ID      coordinator.NodeID
	Name    string // member.Config.Name
	Address string
}

// RecoveryPlan describes a recovery. Changing its fields has no effect.
type RecoveryPlan struct {
	// Members are the running nodes that form the new cluster. With fewer than three, the first
	// stores all groups, and the cluster tolerates no failure until a third member runs.
	// Any other process becomes a spare, even if it returns later with its old data directory.
	Members []RecoveryMember

	// The settings of the new cluster. Replicas is 3, 5, 7 or EveryMember.
	Generation uint64
	Size       int
	Groups     int
	Replicas   int
	MaxTTL     time.Duration
	// Wait is how long the new cluster will grant no locks.
	Wait time.Duration

	// Resumed reports that this recovery has already begun.
	Resumed bool
	// NoSurvivor reports that no node knows the old cluster. Wait is then a guess; see
	// RecoveryOptions. Only the clock keeps the tokens rising.
	NoSurvivor bool

	coordinator *coordinator.Coordinator
	id          catalog.RecoveryID
	recovery    *catalog.Recovery // nil if only the wait remains
	addresses   []string          // at which Members have answered
}

// PlanRecovery finds the nodes and returns a plan for them. It changes nothing. c is a member, or a client
// with an admin certificate, and need not be ready. PlanRecovery asks at c's seeds, and at every address
// in the nodes' catalogs. It waits about 5 seconds for those that do not respond.
//
// If an unfinished recovery satisfies opts, the plan resumes it. Otherwise the plan replaces it.
//
// Errors:
//   - [ErrUnsafeChange]: a member has neither its data directory nor an entry in
//     opts.Lost, a member in opts.Lost runs with its directory, or the recovery needs opts.Force.
//   - [ErrConflict]: a member's storage has failed, or two
//     processes have the same node ID.
//   - [coordinator.ErrInvalid] or [coordinator.ErrNotMember]: opts is invalid.
//   - [coordinator.ErrPermissionDenied]: the nodes reject c's certificate.
//   - [coordinator.ErrUnavailable]: no node answers.
func PlanRecovery(ctx context.Context, c *coordinator.Coordinator, opts RecoveryOptions) (*RecoveryPlan, error) {
	client, err := bridge.Of(c).RecoveryClient()
	if err != nil {
		return nil, err
	}
	result := client.Survey(ctx)
	survey := result.Survey
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case len(survey) == 0 && errors.Is(result.Err(), transport.ErrRejected):
		return nil, fmt.Errorf("%w: %w", coordinator.ErrPermissionDenied, result.Err())
	case len(survey) == 0:
		return nil, fmt.Errorf("%w: no node answers: %w", coordinator.ErrUnavailable, result.Err())
	}

	request := opts.request()
	p := &RecoveryPlan{coordinator: c, NoSurvivor: !survey.HasCatalog()}
	if waiting := survey.Waiting(request); waiting != nil {
		p.id = waiting.Recovery
		p.Resumed = true
		p.setSettings(waiting.Settings, len(waiting.Groups), waiting.Wait)
		for _, m := range waiting.Members {
			p.addMember(m, result)
		}
		return p, nil
	}
	old := surveyedMembers(survey)
	for _, name := range opts.LostNames {
		id, err := old.Lookup(name)
		if err != nil {
			return nil, err
		}
		request.Lost = append(request.Lost, catalog.NodeID(id))
	}
	r, err := survey.Plan(request)
	if err != nil {
		return nil, err
	}
	p.id = r.ID()
	p.recovery = r
	p.Resumed = slices.ContainsFunc(survey, func(n catalog.NodeState) bool { return n.Follows(r) })
	p.setSettings(r.Settings, r.Groups, r.Wait)
	for _, m := range r.Members {
		p.addMember(m, result)
	}
	return p, nil
}

// surveyedMembers returns a Cluster with only Members set, to those that any catalog in the survey lists.
// Describe cannot provide them, because a recovery must work when only spares are left.
func surveyedMembers(survey catalog.Survey) (c Cluster) {
	for _, m := range survey.Members() {
		id := coordinator.NodeID(m.ID)
		if !slices.ContainsFunc(c.Members, func(other Member) bool { return other.ID == id }) {
			c.Members = append(c.Members, Member{ID: id, Name: m.Name, Address: m.Address})
		}
	}
	return c
}

func (o RecoveryOptions) request() catalog.RecoveryRequest {
	r := catalog.RecoveryRequest{Size: o.Size, Groups: o.Groups, MaxTTL: o.MaxTTL, Force: o.Force, Wait: o.Wait, HoldersStopped: o.HoldersStopped}
	for _, id := range o.Lost {
		r.Lost = append(r.Lost, catalog.NodeID(id))
	}
	switch o.Replicas {
	case 0:
	case EveryMember:
		r.Replicas = new(int)
	default:
		r.Replicas = &o.Replicas
	}
	return r
}

func (p *RecoveryPlan) setSettings(s catalog.Settings, groups int, wait time.Duration) {
	p.Generation = s.Generation
	p.Size = s.Size
	p.Groups = groups
	p.Replicas = cmp.Or(s.Replicas, EveryMember)
	p.MaxTTL = s.MaxTTL
	p.Wait = wait
}

func (p *RecoveryPlan) addMember(m catalog.Member, result recoveryrpc.Result) {
	i := slices.IndexFunc(result.Survey, func(n catalog.NodeState) bool { return n.Node == m.ID })
	if i < 0 {
		return // it has stopped since the new cluster started
	}
	p.Members = append(p.Members, RecoveryMember{ID: coordinator.NodeID(m.ID), Name: m.Name, Address: m.Address})
	p.addresses = append(p.addresses, result.Addresses[result.Survey[i].Store])
}

// Execute carries out the plan, and blocks until the new cluster grants locks. It keeps trying while
// a node of the plan is down. If progress is not nil, Execute calls it with a sentence whenever what
// it waits for changes.
//
// Every node checks the plan for itself, and none leaves the old cluster before all have stored it.
// Once all have left, the recovery finishes without this call. If Execute returns earlier, because
// ctx is done or the process exits, call PlanRecovery and Execute again.
//
// A refusal has the errors of PlanRecovery. [ErrConflict] also means that another recovery has
// overtaken this one, or that a node has lost its data directory since PlanRecovery.
func (p *RecoveryPlan) Execute(ctx context.Context, progress func(string)) error {
	if p == nil || p.coordinator == nil {
		return fmt.Errorf("%w: the plan is not a result of PlanRecovery", coordinator.ErrInvalid)
	}
	var last string
	for {
		client, err := bridge.Of(p.coordinator).RecoveryClient()
		if err != nil {
			return err
		}
		pending := p.step(ctx, client)
		var refused *catalog.Error
		switch {
		case pending == nil, errors.As(pending, &refused):
			return pending
		case ctx.Err() != nil:
			return fmt.Errorf("%w; last state: %s", ctx.Err(), cmp.Or(last, "asking the nodes"))
		case pending.Error() != last:
			last = pending.Error()
			if progress != nil {
				progress(last)
			}
		}
		wait.Sleep(ctx, pollInterval)
	}
}

// step advances the recovery. It returns nil once that has finished, a *catalog.Error if it cannot,
// and otherwise an error that says what it waits for.
func (p *RecoveryPlan) step(ctx context.Context, client recoveryrpc.Client) error {
	result := client.Inspect(ctx, p.addresses)
	started, err := result.Survey.Progress(p.id)
	switch {
	case started && err != nil && len(result.Errors) > 0:
		return fmt.Errorf("%w; %w", err, result.Err())
	case started:
		return err
	case p.recovery == nil && len(result.Survey) == 0:
		return fmt.Errorf("no node answers: %v", result.Err())
	case p.recovery == nil:
		return catalog.ErrConflict.Errorf("the nodes have left the cluster of this recovery: repeat the command")
	}
	// The first node decides between two operators. If each reached some nodes first, both would be refused.
	if err := p.send(ctx, client, recoveryrpc.OpPrepare, 0, 1); err != nil {
		return err
	}
	if err := p.send(ctx, client, recoveryrpc.OpPrepare, 1, len(p.addresses)); err != nil {
		return err
	}
	if err := p.send(ctx, client, recoveryrpc.OpCommit, 0, len(p.addresses)); err != nil {
		return err
	}
	// All nodes accept a plan that they have committed, even if the bootstrap cannot finish.
	result = client.Inspect(ctx, p.addresses)
	if len(result.Errors) == 0 {
		if err := p.recovery.CheckPrepare(result.Survey); err != nil {
			return err
		}
	}
	return errors.New("all nodes have left the old cluster, and are forming the new one")
}

// send sends the plan to p.addresses[from:to] at once.
func (p *RecoveryPlan) send(ctx context.Context, client recoveryrpc.Client, op recoveryrpc.Op, from, to int) error {
	errs := make([]error, to-from)
	var wg sync.WaitGroup
	for i, address := range p.addresses[from:to] {
		wg.Go(func() {
			_, err := client.Call(ctx, address, recoveryrpc.Request{Op: op, Plan: p.recovery})
			var rejected *transport.RejectedError
			if errors.As(err, &rejected) && rejected.Code == transport.CodeIdentity {
				err = catalog.ErrPermissionDenied.Errorf("%v", err)
			}
			if err != nil {
				errs[i] = fmt.Errorf("%s on %s: %w", op, p.Members[from+i].Name, err)
			}
		})
	}
	wg.Wait()
	return errors.Join(errs...)
}
