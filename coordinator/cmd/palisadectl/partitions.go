package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

func (c *cli) partitionsCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "partitions NAME",
		Short: "Show who owns the partitions of a set",
		Long: `Show the processes that run the set NAME of package partition, and then the
partitions without an owner.

OWNED is the number of partitions whose lease a process holds, and SHARE the
number that it should hold. A process that has crashed keeps both for one TTL.

The command shows leases, and not whether their work succeeds: a process also
owns the partitions on which its work keeps failing. For those, see the metric
palisade_partitions_idle and the process's log.

A partition without an owner is free, or locked by the process that is shown:
  free                  no process has taken it yet; see the logs of those
                        that are below their share
  revoked               its lease was revoked, and has not ended yet
  other-count           its holder has another number of partitions
  min-hold, lock-delay  its last lease has ended, but still locks the key
  shared, semaphore,    it was locked without package partition
  detached

The command needs a quorum in every group, and the right to read NAME/roster and
the keys below NAME/partition/. It is not a consistent snapshot, and a partition
has no owner for a moment when it moves.

Exit codes, besides those of every command:
  0  every partition has an owner
  5  no process runs a set with this name
  6  a partition has no owner, or the processes have different counts`,
		Example: "  palisadectl partitions orders -o json | jq '.unowned[].partition'",
		Args:    exactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return c.withQuorum(cmd.Context(), allGroups, func(ctx context.Context, client *coordinator.Coordinator) error {
				return c.showPartitions(ctx, client, args[0])
			})
		},
	}
}

func (c *cli) showPartitions(ctx context.Context, client *coordinator.Coordinator, name string) error {
	status, err := retry(ctx, c, func(ctx context.Context) (partition.Status, error) {
		return partition.Describe(ctx, client, name)
	})
	if err != nil {
		return err
	}
	if status.Count == 0 {
		return exitf(exitRefused, "no process runs a set named %q: check that its processes run, and that they pass this name to partition.New", name)
	}
	v := newPartitionsView(name, status)
	if err := c.print(v, v.render); err != nil {
		return err
	}
	if len(v.Unowned) > 0 || slices.ContainsFunc(v.Processes, v.hasOtherCount) {
		return &exitError{code: exitDegraded}
	}
	return nil
}

// partitionsView mirrors partition.Status.
type partitionsView struct {
	Name      string        `json:"name"`
	Count     int           `json:"count"`
	Processes []ownerView   `json:"processes"`
	Unowned   []unownedView `json:"unowned"`

	status partition.Status
	label  func(coordinator.Process) string
}

// ownerView mirrors partition.ProcessStatus.
type ownerView struct {
	Process     string             `json:"process"`
	Node        coordinator.NodeID `json:"node,omitzero"`
	Client      string             `json:"client,omitzero"`
	Instance    string             `json:"instance,omitzero"`
	Value       string             `json:"value"`
	ValueBase64 []byte             `json:"value_base64,omitempty"`
	Count       int                `json:"count"`
	Starts      int                `json:"starts"`
	Share       int                `json:"share"`
	Owned       int                `json:"owned"`
	Partitions  []int              `json:"partitions"`
}

// unownedView describes a partition without an owner.
type unownedView struct {
	Partition int    `json:"partition"`
	State     string `json:"state"`
	Process   string `json:"process,omitzero"` // that keeps the key locked
}

func newPartitionsView(name string, status partition.Status) partitionsView {
	label := processLabeler(status.Processes)
	v := partitionsView{Name: name, Count: status.Count, Unowned: []unownedView{}, status: status, label: label}
	for _, p := range status.Processes {
		v.Processes = append(v.Processes, ownerView{
			Process: label(p.Process), Node: p.Process.Node, Client: p.Process.Client, Instance: p.Process.Instance,
			Value: p.Value, ValueBase64: binary(p.Value), Count: p.Count,
			Starts: p.Starts, Share: p.Share, Owned: len(p.Owned), Partitions: append([]int{}, p.Owned...),
		})
	}
	for _, group := range status.UnownedGroups() {
		process := label(group.Process)
		for _, p := range group.Partitions {
			v.Unowned = append(v.Unowned, unownedView{Partition: p, State: group.State, Process: process})
		}
	}
	slices.SortFunc(v.Unowned, func(a, b unownedView) int { return cmp.Compare(a.Partition, b.Partition) })
	return v
}

// processLabeler returns a function that names a process. Like admin.Cluster.Label, it adds the ID
// to a name that several members have. The zero Process has no name.
func processLabeler(processes []partition.ProcessStatus) func(coordinator.Process) string {
	nodesByName := map[string][]coordinator.NodeID{}
	for _, p := range processes {
		name := p.Process.String()
		nodesByName[name] = append(nodesByName[name], p.Process.Node)
	}
	return func(p coordinator.Process) string {
		if p == (coordinator.Process{}) {
			return ""
		}
		isOther := func(node coordinator.NodeID) bool { return node != p.Node }
		if slices.ContainsFunc(nodesByName[p.String()], isOther) {
			return fmt.Sprintf("%v#%d", p, p.Node)
		}
		return p.String()
	}
}

func (v partitionsView) hasOtherCount(p ownerView) bool { return p.Count != 0 && p.Count != v.Count }

func (v partitionsView) render(t table) {
	t.row("Name:", v.Name)
	t.row("Partitions:", v.Count)
	t.row("Without an owner:", len(v.Unowned))
	t.row()
	t.row("PROCESS", "VALUE", "OWNED", "SHARE", "NOTE")
	for _, p := range v.status.Processes {
		t.row(v.label(p.Process), p.Value, len(p.Owned), p.Share, v.status.Note(p))
	}
	t.row()
	t.row("OWNED counts leases. It does not show whether their work succeeds.")
	if len(v.Unowned) == 0 {
		return
	}

	t.row()
	t.row("STATE", "LOCKED BY", "PARTITIONS WITHOUT AN OWNER")
	for _, group := range v.status.UnownedGroups() {
		t.wrappedRow(reasonWidth, group.State, v.label(group.Process), group.Ranges())
	}
}
