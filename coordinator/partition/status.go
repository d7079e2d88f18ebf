package partition

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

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

// Note says what is unusual about one of s.Processes, or returns "". The text never contains the
// process's value, and its wording may change.
func (s Status) Note(p ProcessStatus) string {
	switch {
	case p.Count == 0:
		return "does not use package partition"
	case p.Count != s.Count:
		return fmt.Sprintf("has another count, %d", p.Count)
	case p.Starts == 0:
		return "has left the roster"
	case p.Starts > 1:
		return fmt.Sprintf("%d starts have this name and value", p.Starts)
	case len(p.Owned) < p.Share:
		return "below its share"
	}
	return ""
}

// An UnownedGroup lists the partitions that have no owner for the same reason.
type UnownedGroup struct {
	// State is "free" if nothing locks their keys. Otherwise it is "revoked", "other-count",
	// "min-hold", "lock-delay", "detached", "shared" or "semaphore".
	State      string
	Process    coordinator.Process // that locks the keys; zero if they are free
	Partitions []int               // in order
}

// UnownedGroups divides s.Unowned by state and process. The groups are in the order of their first
// partitions.
func (s Status) UnownedGroups() []UnownedGroup {
	type cause struct {
		state   string
		process coordinator.Process
	}
	var groups []UnownedGroup
	index := map[cause]int{}
	for _, p := range s.Unowned {
		c := cause{state: "free"}
		if h, isLocked := s.Locked[p]; isLocked {
			c = cause{unownedState(h), h.Process}
		}
		if _, ok := index[c]; !ok {
			index[c] = len(groups)
			groups = append(groups, UnownedGroup{State: c.state, Process: c.process})
		}
		group := &groups[index[c]]
		group.Partitions = append(group.Partitions, p)
	}
	return groups
}

// unownedState says why h, which locks a partition's key, is not its owner.
func unownedState(h coordinator.Holder) string {
	switch {
	case h.Delay == coordinator.DelayMinHold:
		return "min-hold"
	case h.Delay != 0:
		return h.Delay.String()
	case h.Revoked:
		return "revoked"
	case h.Access.Mode != coordinator.ModeExclusive:
		return h.Access.Mode.String()
	}
	return "other-count"
}

// Ranges formats g.Partitions as in "0-3 7".
func (g UnownedGroup) Ranges() string {
	var ranges []string
	numbers := g.Partitions
	for len(numbers) > 0 {
		length := 1
		for length < len(numbers) && numbers[length] == numbers[0]+length {
			length++
		}
		text := strconv.Itoa(numbers[0])
		if length > 1 {
			text += "-" + strconv.Itoa(numbers[length-1])
		}
		ranges = append(ranges, text)
		numbers = numbers[length:]
	}
	return strings.Join(ranges, " ")
}

// NameOf returns the name of the set that would use key for its roster or for a partition. It
// reports false for any other key, and does not check that a process runs the set.
func NameOf(key string) (name string, ok bool) {
	parent, _, _ := strings.CutLast(key, "/")
	grandparent, _, _ := strings.CutLast(parent, "/")
	if s := (&Set{name: parent}); s.name != "" && key == s.rosterKey() {
		return s.name, true
	}
	s := &Set{name: grandparent}
	if _, isPartition := s.partitionAt(key); s.name != "" && isPartition {
		return s.name, true
	}
	return "", false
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
