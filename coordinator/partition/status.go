package partition

import (
	"context"
	"slices"

	"github.com/palisade-go/palisade/coordinator"
)

// Status describes a set to an operator. See [Describe].
type Status struct {
	// Count is the number of partitions that the oldest process has published. It is 0 if no
	// process runs the set, and the other fields are then empty.
	Count int
	// Processes lists the holders of the roster, oldest first, and then any others that hold a
	// partition.
	Processes []ProcessStatus
	// Unowned lists the partitions without an owner, in order. That includes those whose lease is
	// revoked, or has another count.
	Unowned []int
	// Locked has the lease or delay of each partition in Unowned whose key has one.
	Locked map[int]coordinator.Holder
}

// ProcessStatus describes the leases that have one process name, value and count.
type ProcessStatus struct {
	Process coordinator.Process
	Value   string // as passed to Run
	Count   int    // as passed to New, or 0 for leases that were taken without this package

	// Starts is the number of leases on the roster. It is 0 if the process has left, and above 1 if
	// another one has the same name and value. A process that restarts after a crash normally waits
	// for its old lease to expire before it joins. If it runs the set alone, it joins at once, and
	// then counts twice for up to one TTL.
	Starts int
	// Share is the number of partitions that those starts should own.
	Share int
	// Owned lists the partitions that they own, in order.
	Owned []int
}

// Describe returns the status of the set with the given name, for a tool that does not know its
// count. A program that has the [Set] should use [Set.Owners]. The status shows who holds the
// leases, and not whether their work succeeds. A crashed process stays an owner for up to one TTL.
//
// Describe reads and fails like [coordinator.Coordinator.List], so it needs a quorum in every
// group, and the result is not a snapshot of one moment. It returns [coordinator.ErrInvalid] if
// [New] would not accept name, and [coordinator.ErrPermissionDenied] unless the client's policy
// allows it to read the roster and every partition.
func Describe(ctx context.Context, c *coordinator.Coordinator, name string) (Status, error) {
	s := New(c, name, MaxCount)
	if err := s.validate(); err != nil {
		return Status{}, err
	}
	roster, err := c.Inspect(ctx, s.rosterKey(), coordinator.WithMaxWaiters(0))
	if err != nil {
		return Status{}, err
	}
	// A list silently omits the keys that the client may not read, so their partitions would look
	// free. A policy that allows the prefix itself as a key allows all of them.
	if _, err := c.Inspect(ctx, s.keyPrefix(), coordinator.WithMaxWaiters(0)); err != nil {
		return Status{}, err
	}
	var keys []coordinator.KeyInfo
	for info, err := range c.List(ctx, s.keyPrefix(), coordinator.WithMaxWaiters(0)) {
		if err != nil {
			return Status{}, err
		}
		keys = append(keys, info)
	}
	return summarize(name, roster, keys), nil
}

// summarize returns the status that a set's roster and its partitions' keys show. It ignores keys
// that name no partition.
func summarize(name string, roster coordinator.KeyInfo, keys []coordinator.KeyInfo) Status {
	s := &Set{name: name}
	inUse := map[int]coordinator.KeyInfo{}
	var holders []coordinator.Holder
	for _, info := range keys {
		if p, ok := s.partitionAt(info.Key); ok {
			inUse[p] = info
			holders = append(holders, info.Holders...)
		}
	}
	// A process leaves the roster before its work has returned, so the roster can be empty.
	s.count = firstCount(slices.Concat(roster.Holders, holders))
	if s.count == 0 {
		return Status{}
	}

	var processes processTable
	for _, h := range roster.Holders {
		process := processes.of(h)
		process.Starts++
		// shareOf fails only for a set whose processes would all fail too, and so have no share.
		share, _ := shareOf(roster.Holders, h.Token, s.count)
		process.Share += share
	}
	for _, h := range holders {
		processes.of(h) // lists a process that owns nothing, such as one with another count
	}

	status := Status{Count: s.count, Locked: map[int]coordinator.Holder{}}
	for p := range s.count {
		info := inUse[p]
		if owner, err := s.ownerOf(info); err == nil && owner.Token != 0 {
			process := processes.of(*info.Holder)
			process.Owned = append(process.Owned, p)
			continue
		}
		status.Unowned = append(status.Unowned, p)
		if locks := slices.Concat(info.Holders, info.Delayed); len(locks) > 0 {
			status.Locked[p] = locks[0]
		}
	}
	status.Processes = processes.rows
	return status
}

// firstCount returns the first valid count that one of holders has published, or 0.
func firstCount(holders []coordinator.Holder) int {
	for _, h := range holders {
		if count, _ := parseMetadata(h.Metadata); count >= 1 && count <= MaxCount {
			return count
		}
	}
	return 0
}

// A processTable holds one row for each publisher, in the order of their first use.
type processTable struct {
	rows  []ProcessStatus
	index map[publisher]int
}

// A publisher is all that a lease says about its holder. Two starts of a process are equal in it.
type publisher struct {
	process  coordinator.Process
	metadata string
}

// of returns the row of h, which is valid until the next call.
func (t *processTable) of(h coordinator.Holder) *ProcessStatus {
	id := publisher{h.Process, h.Metadata}
	if t.index == nil {
		t.index = map[publisher]int{}
	}
	if _, ok := t.index[id]; !ok {
		count, value := parseMetadata(h.Metadata)
		t.index[id] = len(t.rows)
		t.rows = append(t.rows, ProcessStatus{Process: h.Process, Value: value, Count: count})
	}
	return &t.rows[t.index[id]]
}
