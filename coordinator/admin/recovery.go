package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/seeds"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/internal/netstream"
)

// pollInterval is the time between the rounds of Execute.
const pollInterval = 500 * time.Millisecond

// RecoveryOptions permits a recovery that [PlanRecovery] would otherwise refuse.
type RecoveryOptions struct {
	// Stopped lists host:port addresses of the seeds at which no process will run with its old data
	// again. The recovery then needs no answer from them. It may also have a seed that no longer
	// resolves, or the address of a process whose storage has failed. If a majority of the members
	// does run there, a key can have two holders.
	Stopped []string

	// Replace recovers a cluster although every group has a majority of its data. Use it to apply
	// new values of Groups, Replicas, MaxTTL or Size, after all processes have been restarted with
	// them.
	Replace bool
}

// RecoveryProcess is a process in a [RecoveryPlan].
type RecoveryProcess struct {
	Name    string // member.Config.Name
	Address string
}

// RecoveryPlan describes a recovery. Changing its fields has no effect.
type RecoveryPlan struct {
	// Processes are those that have answered. The new cluster chooses its members from them.
	Processes []RecoveryProcess
	// Missing are the old members that have not answered with their data. One that returns later
	// becomes a spare.
	Missing []RecoveryProcess

	// Generation is that of the new cluster. It is 0 if no process remembers an earlier one.
	Generation uint64
	// The settings of the new cluster, from the configurations of the processes.
	Size     int
	Groups   int
	Replicas int // 0 means every member, up to 7
	MaxTTL   time.Duration
	// Wait is how long the new cluster will grant no locks: 1.05 × the highest MaxTTL that a
	// process remembers or is configured with, or the unfinished wait of an earlier recovery if
	// that is longer.
	Wait time.Duration

	// Resumed reports that this recovery has already begun.
	Resumed bool

	coordinator *coordinator.Coordinator
	opts        RecoveryOptions
	order       *catalog.Order // nil if only the wait remains
}

// PlanRecovery asks the processes for their states, and returns a plan for them. It changes
// nothing. c is a member, or a client with an admin certificate, and need not be available.
// PlanRecovery asks at c's seeds, and at every address that a process finds in its own. It waits
// about 5 seconds for those that do not respond.
//
// Errors:
//   - [ErrUnsafeChange]: an address neither answers nor is in opts.Stopped, fewer than
//     member.Config.Size processes run, their settings differ, the storage of one has failed, or
//     the recovery needs opts.Replace.
//   - [coordinator.ErrInvalid]: opts is invalid.
//   - [coordinator.ErrPermissionDenied]: the processes reject c's certificate.
//   - [coordinator.ErrUnavailable]: no process answers.
func PlanRecovery(ctx context.Context, c *coordinator.Coordinator, opts RecoveryOptions) (*RecoveryPlan, error) {
	opts.Stopped = bridge.CloneStrings(opts.Stopped)
	if err := (seeds.Question{Order: &catalog.Order{Stopped: opts.Stopped}}).Check(); err != nil {
		return nil, fmt.Errorf("%w: stopped addresses: %w", coordinator.ErrInvalid, err)
	}
	round, err := ask(ctx, c, nil)
	if err != nil {
		return nil, err
	}
	plan, err := round.PlanRecovery(opts.Stopped, opts.Replace)
	if err != nil {
		return nil, err
	}
	p := &RecoveryPlan{
		Generation:  plan.Next.Generation,
		Size:        plan.Next.Size,
		Groups:      len(plan.Next.Groups),
		Replicas:    plan.Next.Replicas,
		MaxTTL:      plan.Next.MaxTTL,
		Wait:        plan.Next.Wait,
		Resumed:     plan.Resumed,
		coordinator: c,
		opts:        opts,
		order:       plan.Order,
	}
	for _, a := range round.Processes() {
		p.Processes = append(p.Processes, RecoveryProcess{Name: a.Report.Name, Address: a.Report.Address})
	}
	for _, m := range round.Missing() {
		p.Missing = append(p.Missing, RecoveryProcess{Name: m.Name, Address: m.Address})
	}
	return p, nil
}

// ask makes one round, which delivers order unless that is nil. It fails if no process answers.
func ask(ctx context.Context, c *coordinator.Coordinator, order *catalog.Order) (catalog.Round, error) {
	client, err := bridge.AdminOf(c).SeedsClient()
	if err != nil {
		return catalog.Round{}, err
	}
	round := client.Round(ctx, seeds.Question{Order: order})
	if ctx.Err() != nil || len(round.Answers) > 0 {
		return round, ctx.Err()
	}
	for _, address := range slices.Sorted(maps.Keys(round.Errors)) {
		err = errors.Join(err, fmt.Errorf("%s: %w", address, round.Errors[address]))
	}
	if errors.Is(err, netstream.ErrRejected) {
		return round, fmt.Errorf("%w: %w", coordinator.ErrPermissionDenied, err)
	}
	return round, fmt.Errorf("%w: no process answers: %w", coordinator.ErrUnavailable, err)
}

// Execute carries out the plan, and blocks until the new cluster grants locks. If progress is not
// nil, Execute calls it with a sentence whenever what it waits for changes.
//
// The cluster may have healed since the plan was made, so Execute first repeats the checks of
// [PlanRecovery], and returns its errors. Once one process has received the order, the others learn
// of it, and the recovery finishes even if ctx is done. To follow it again, call PlanRecovery and
// Execute again. A plan never ends a cluster that has started after it was made.
func (p *RecoveryPlan) Execute(ctx context.Context, progress func(string)) error {
	if p == nil || p.coordinator == nil {
		return fmt.Errorf("%w: the plan is not a result of PlanRecovery", coordinator.ErrInvalid)
	}
	round, err := ask(ctx, p.coordinator, nil)
	if err != nil {
		return err
	}
	order := p.order
	if started, _ := p.order.Progress(round); started {
		order = nil
	} else if _, err := round.PlanRecovery(p.opts.Stopped, p.opts.Replace); err != nil {
		return err
	}
	var last string
	for {
		round, pending := ask(ctx, p.coordinator, order)
		started := false
		if pending == nil {
			started, pending = p.order.Progress(round)
		}
		if started {
			order = nil // it would only make new processes retire before they join
		}
		switch {
		case pending == nil, errors.Is(pending, coordinator.ErrClosed), errors.Is(pending, coordinator.ErrPermissionDenied):
			return pending
		case ctx.Err() != nil:
			return fmt.Errorf("%w; last state: %s", ctx.Err(), cmp.Or(last, "asking the processes"))
		case pending.Error() != last && progress != nil:
			progress(pending.Error())
		}
		last = pending.Error()
		wait.Sleep(ctx, pollInterval)
	}
}
