package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

func (c *cli) autoRepairCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "auto-repair on|off",
		Short: "Turn automatic repair on or off",
		Long: `Turn automatic repair on or off. While it is on, which is the default, the cluster
exchanges a member that is stopping, unreachable or has failed for a spare, and
rebuilds one whose store was corrupt or rolled back. While it is off, only
'palisadectl member remove' does so, and a rollout on ephemeral storage waits for
that. 'palisadectl status' shows the setting and the latest repairs.

The command needs an admin certificate. Replica moves that have begun continue.`,
		Example: "  palisadectl auto-repair off",
		Args:    exactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			setting := args[0]
			if setting != "on" && setting != "off" {
				return exitf(exitUsage, "the setting is %q: must be on or off", setting)
			}
			enabled := setting == "on"
			return c.withQuorum(cmd.Context(), catalogGroup, func(ctx context.Context, client *coordinator.Coordinator) error {
				ctx, cancel := context.WithTimeout(ctx, c.timeout)
				defer cancel()
				if err := admin.SetAutoRepair(ctx, client, enabled); err != nil {
					return err
				}
				return c.print(map[string]bool{"enabled": enabled}, func(t table) { t.row("Automatic repair is " + setting + ".") })
			})
		},
	}
}

type autoRepairView struct {
	Enabled bool                          `json:"enabled"`
	Totals  map[admin.RepairAction]uint64 `json:"totals"`
	Recent  []repairView                  `json:"recent"`
}

type repairView struct {
	Time   time.Time          `json:"time"`
	Action admin.RepairAction `json:"action"`
	Node   coordinator.NodeID `json:"node"`
	Reason string             `json:"reason"`
}

func newAutoRepairView(a admin.AutoRepair) autoRepairView {
	v := autoRepairView{Enabled: !a.Disabled, Totals: a.Totals, Recent: []repairView{}}
	for _, r := range a.Recent {
		v.Recent = append(v.Recent, repairView(r))
	}
	return v
}

// autoRepairSummary returns the setting and the nonzero totals, as in "on (exchange: 1, replace:
// 2)".
func autoRepairSummary(a admin.AutoRepair) string {
	setting := "on"
	if a.Disabled {
		setting = "off"
	}
	var totals []string
	for _, action := range slices.Sorted(maps.Keys(a.Totals)) {
		if n := a.Totals[action]; n > 0 {
			totals = append(totals, fmt.Sprintf("%s: %d", action, n))
		}
	}
	if len(totals) == 0 {
		return setting
	}
	return fmt.Sprintf("%s (%s)", setting, strings.Join(totals, ", "))
}

// repairsShown limits the rows of repairTable. The JSON output has all that the cluster remembers.
const repairsShown = 5

// repairTable lists the latest automatic repairs, if there are any. It omits handovers, which every
// rollout causes.
func repairTable(t table, info admin.Cluster) {
	routine := func(r admin.Repair) bool { return r.Action == admin.RepairHandover }
	repairs := slices.DeleteFunc(slices.Clone(info.AutoRepair.Recent), routine)
	if len(repairs) > 0 {
		t.row()
		t.row("REPAIR", "TIME", "REASON")
	}
	for _, r := range repairs[:min(len(repairs), repairsShown)] {
		t.wrappedRow(reasonWidth, r.Action, r.Time, r.Reason)
	}
}
