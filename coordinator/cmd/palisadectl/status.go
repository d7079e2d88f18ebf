package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

type clusterView struct {
	Name           string                `json:"cluster"`
	ID             coordinator.ClusterID `json:"cluster_id"`
	Generation     uint64                `json:"generation"`
	Health         string                `json:"health"`
	Problem        string                `json:"problem,omitzero"`
	Effect         string                `json:"effect,omitzero"`
	NextStep       string                `json:"next_step,omitzero"`
	LastResort     string                `json:"last_resort,omitzero"`
	Stale          bool                  `json:"stale"`
	Version        uint64                `json:"version"`
	Replicas       int                   `json:"replicas"`
	MaxTTL         float64               `json:"max_ttl_seconds"`
	MachineVersion uint64                `json:"machine_version"`
	Members        []memberView          `json:"members"`
	Size           int                   `json:"size"`
	Spares         []memberView          `json:"spares"`
	Groups         []groupView           `json:"groups"`
	Pending        []stepView            `json:"pending"`
	Warnings       []warningView         `json:"warnings"`
	AutoRepair     autoRepairView        `json:"auto_repair"`
}

type memberView struct {
	ID              coordinator.NodeID `json:"id"`
	Name            string             `json:"name"`
	Address         string             `json:"address"`
	Zone            string             `json:"zone,omitzero"`
	State           admin.MemberState  `json:"state"`
	Exchange        string             `json:"exchange,omitzero"`
	Problem         string             `json:"problem,omitzero"`
	Replicas        int                `json:"replicas"`
	Leaders         int                `json:"leaders"`
	BuildVersion    string             `json:"version,omitzero"`
	ProtocolVersion uint64             `json:"protocol_version"`
	MachineVersion  uint64             `json:"machine_version"`
}

type groupView struct {
	Group    int                  `json:"group"`
	Leader   coordinator.NodeID   `json:"leader"`
	Voters   []coordinator.NodeID `json:"voters"`
	Learners []coordinator.NodeID `json:"learners,omitempty"`
	Running  int                  `json:"running"`
	Lags     []lagView            `json:"lags,omitempty"`
}

type lagView struct {
	Node    coordinator.NodeID `json:"node"`
	Entries uint64             `json:"entries"`
	Stalled bool               `json:"stalled"`
}

type stepView struct {
	Node    coordinator.NodeID `json:"node,omitzero"`
	Group   int                `json:"group,omitzero"`
	Action  string             `json:"action"`
	Blocked string             `json:"blocked,omitzero"`
}

type warningView struct {
	Kind     admin.WarningKind `json:"kind"`
	Problem  string            `json:"problem"`
	Effect   string            `json:"effect"`
	NextStep string            `json:"next_step"`
}

func newClusterView(info admin.Cluster) clusterView {
	d := diagnose(info)
	v := clusterView{
		Name: info.Name, ID: info.ID, Generation: info.Generation, Health: string(d.Health), Problem: d.Problem, Stale: info.Stale,
		Effect: d.Effect, NextStep: d.NextStep, LastResort: d.LastResort,
		Version: info.Version, Replicas: info.Replicas, MaxTTL: info.MaxTTL.Seconds(), MachineVersion: info.MachineVersion,
		Size: info.Size, Spares: []memberView{},
		Pending: []stepView{}, Warnings: []warningView{}, AutoRepair: newAutoRepairView(info.AutoRepair),
	}
	for _, m := range info.Members {
		v.Members = append(v.Members, memberView(m))
	}
	for _, m := range info.Spares {
		v.Spares = append(v.Spares, memberView(m))
	}
	for _, g := range info.Groups {
		group := groupView{Group: g.Group, Leader: g.Leader, Voters: g.Voters, Learners: g.Learners, Running: g.Running}
		for _, l := range g.Lags {
			group.Lags = append(group.Lags, lagView{Node: l.Node, Entries: l.Entries, Stalled: l.Stalled})
		}
		v.Groups = append(v.Groups, group)
	}
	for _, p := range info.Pending {
		v.Pending = append(v.Pending, stepView{Node: p.Node, Group: p.Group, Action: p.Action, Blocked: p.Blocked})
	}
	for _, w := range info.Warnings {
		v.Warnings = append(v.Warnings, warningView(w))
	}
	return v
}

// exitCodes are the exit codes of status.
var exitCodes = map[admin.Health]int{
	admin.Healthy:     0,
	admin.AtRisk:      0,
	admin.Degraded:    exitDegraded,
	admin.Unavailable: exitUnavailable,
	admin.Unsafe:      exitUnsafe,
	admin.Unknown:     exitUnavailable,
}

// diagnose returns the diagnosis of a result of admin.Describe, which is stale only if group 1 has
// failed to confirm it.
func diagnose(info admin.Cluster) admin.Diagnosis {
	d := info.Diagnose()
	if info.Stale && d.Health != admin.Unavailable && d.Health != admin.Unsafe {
		return admin.Diagnosis{
			Health:   admin.Unavailable,
			Problem:  "group 1 did not respond",
			Effect:   "its locks may have stopped, and this status may be stale",
			NextStep: "repeat the command with --command-timeout 1m; if this lasts, check the members' logs, CPUs, disks and network",
		}
	}
	return d
}

func (c *cli) statusCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the cluster's health, members, spares, groups and pending changes",
		Long: `Show the cluster's ID, generation, health, members, spares, groups and pending changes.
Without a quorum, it shows one member's view, which may be stale.

Exit codes:
  0  healthy, or at risk: everything works, but a warning says what a failure would cost
  3  unavailable: no member responds, a group has no quorum, or the cluster is starting or recovering
  6  degraded: a member has a problem, a replica is stalled or not running, or a group has no known leader
  8  unsafe: another cluster has the same name, so a key can have two holders`,
		Example: "  palisadectl status -o json | jq -r .cluster_id",
		Args:    exactArgs(0),
		RunE: func(cmd *cobra.Command, _ []string) error {
			info, err := c.showCluster(cmd, statusTable)
			if err != nil {
				return err
			}
			code := exitCodes[diagnose(info).Health]
			return &exitError{code: code}
		},
	}
}

// readCluster reads the cluster's description, and warns if it is stale.
func (c *cli) readCluster(ctx context.Context, client *coordinator.Coordinator) (admin.Cluster, error) {
	var info admin.Cluster
	watch := func(ctx context.Context) string { return awaitOutage(ctx, client) }
	outage, err := callUntilProblem(ctx, watch, func(ctx context.Context) (err error) {
		info, err = retry(ctx, c, describer(client))
		return err
	})
	if err != nil && outage != "" {
		return info, exitf(exitUnavailable, "%s", outage)
	}
	if err == nil && info.Stale {
		c.logf("palisadectl: no quorum confirmed this information; it may be stale")
	}
	return info, err
}

// awaitOutage describes the client's Status.Outage, which is set if it reaches processes but no
// member. It returns "" once ctx is done.
func awaitOutage(ctx context.Context, client *coordinator.Coordinator) string {
	// The first answer may come from a spare that is cut off from a healthy cluster.
	const memberDelay = 2 * time.Second
	for start := time.Now(); pause(ctx); {
		if o := client.Status().Outage; !o.IsZero() && time.Since(start) >= memberDelay {
			return fmt.Sprintf("%s\nEffect: %s\nNext step: %s", o.Problem, o.Effect, o.NextStep)
		}
	}
	return ""
}

// showCluster reads and prints the cluster's description.
func (c *cli) showCluster(cmd *cobra.Command, render func(table, admin.Cluster)) (info admin.Cluster, err error) {
	err = c.withClient(cmd.Context(), func(client *coordinator.Coordinator) error {
		if info, err = c.readCluster(cmd.Context(), client); err != nil {
			return err
		}
		return c.print(newClusterView(info), func(t table) {
			t.row("Cluster:", info.Name)
			healthRows(t, info)
			t.row("Cluster ID:", info.ID)
			t.row("Generation:", info.Generation)
			render(t, info)
		})
	})
	return info, err
}

// healthRows lists what is wrong, which a reader should see first.
func healthRows(t table, info admin.Cluster) {
	field := func(label, text string) {
		if text != "" {
			t.wrappedRow(fieldWidth, label, text)
		}
	}
	d := diagnose(info)
	if d.Health == admin.AtRisk || d.Health == admin.Unsafe {
		d = admin.Diagnosis{Health: d.Health} // the rest is among the warnings
	}
	field("Health:", strings.TrimSuffix(string(d.Health)+": "+d.Problem, ": "))
	field("Effect:", d.Effect)
	field("Next step:", d.NextStep)
	field("Last resort:", d.LastResort)
	for _, m := range slices.Concat(info.Members, info.Spares) {
		field("Problem:", m.Problem)
	}
	for _, warning := range info.Warnings {
		field("Warning:", "["+string(warning.Kind)+"] "+warning.Problem)
		field("Effect:", warning.Effect)
		field("Next step:", warning.NextStep)
	}
}

func statusTable(t table, info admin.Cluster) {
	t.row("Size:", info.Size)
	if info.Replicas == 0 {
		t.row("Replicas:", "every member, up to 7")
	} else {
		t.row("Replicas:", info.Replicas)
	}
	t.row("Max TTL:", info.MaxTTL)
	t.row("Machine version:", info.MachineVersion)
	t.row("Auto repair:", autoRepairSummary(info.AutoRepair))
	for _, m := range info.Members {
		if m.Exchange != "" {
			t.wrappedRow(fieldWidth, "Exchange:", m.Exchange)
		}
	}
	memberTable(t, info)
	t.row()
	t.row("GROUP", "LEADER", "VOTERS", "LEARNERS", "RUNNING")
	for _, g := range info.Groups {
		t.row(g.Group, labels(info, g.Leader), labels(info, g.Voters...), labels(info, g.Learners...), fmt.Sprintf("%d/%d", g.Running, len(g.Voters)))
	}
	lagTable(t, info)
	if len(info.Pending) > 0 {
		t.row()
		t.row("PENDING", "MEMBER", "GROUP", "BLOCKED")
	}
	for _, p := range info.Pending {
		t.wrappedRow(reasonWidth, p.Action, labels(info, p.Node), nonzero(p.Group), p.Blocked)
	}
	repairTable(t, info)
}

// lagTable lists the voters that do not keep up. It omits members with a problem, which healthRows
// describes once instead of for each group.
func lagTable(t table, info admin.Cluster) {
	header := sync.OnceFunc(func() {
		t.row()
		t.row("LAG", "MEMBER", "GROUP", "ENTRIES BEHIND")
	})
	for _, g := range info.Groups {
		for _, l := range g.Lags {
			if !slices.ContainsFunc(info.Members, func(m admin.Member) bool { return m.ID == l.Node && m.Problem != "" }) {
				header()
				t.row("catching up", info.Label(l.Node), g.Group, l.Entries) // a stall would be a problem
			}
		}
	}
}

func memberTable(t table, info admin.Cluster) {
	t.row()
	t.row("MEMBER", "ADDRESS", "STATE", "REPLICAS", "LEADERS", "VERSION", "ZONE", "PROBLEM")
	for _, m := range slices.Concat(info.Members, info.Spares) {
		problem := ""
		if m.Problem != "" {
			problem = "see above"
		}
		t.row(info.Label(m.ID), m.Address, m.State, m.Replicas, m.Leaders, m.BuildVersion, m.Zone, problem)
	}
}

// labels joins the labels of the nonzero IDs with commas.
func labels(info admin.Cluster, ids ...coordinator.NodeID) string {
	var texts []string
	for _, id := range ids {
		if id != 0 {
			texts = append(texts, info.Label(id))
		}
	}
	return strings.Join(texts, ",")
}

// nonzero joins the nonzero values with commas.
func nonzero[T ~int | ~uint64](values ...T) string {
	var texts []string
	for _, v := range values {
		if v != 0 {
			texts = append(texts, fmt.Sprint(v))
		}
	}
	return strings.Join(texts, ",")
}

// describer returns a function that calls admin.Describe through client.
func describer(client *coordinator.Coordinator) func(context.Context) (admin.Cluster, error) {
	return func(ctx context.Context) (admin.Cluster, error) { return admin.Describe(ctx, client) }
}
