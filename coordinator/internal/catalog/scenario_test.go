package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/scenariotest"
	"github.com/palisade-go/palisade/statemachine"
)

// TestScenarios runs each file in testdata against the cluster model. The commands are:
//
//	bootstrap MEMBERS [groups=1] [replicas=0] [wait=D] [zones=a,b,c]          zones also of later nodes
//	start NODE [dir=2a] [version=3] [address=A] [zone=Z] [draining] [behind] default: an empty store
//	start ... stopping [persistent]
//	pods NODE...                                              name them pod-0, pod-1 and so on
//	uptime [NODE...] for=D                                    default: of all running nodes
//	resize N [id=N]
//	handover NODE                                             print what the node waits for
//	stop NODE...
//	join NODE...                                              start, and raise the size
//	remove NODE                                               print any error
//	hide NODE                                                 only others are connected to its process
//	unhide                                                    stop the hidden processes
//	repair on|off
//	plan [elapsed=D]
//	wait for=D                                                plan, let time pass, and plan again
//	round [n=1]                                               take and print Raft steps, then plan
//	settle                                                    run rounds until nothing changes
//	status
func TestScenarios(t *testing.T) {
	scenariotest.Run(t, func(t *testing.T) scenariotest.Handler {
		var c *cluster
		return func(line string) string {
			cmd := scenariotest.Parse(t, line)
			if cmd.Verb != "bootstrap" {
				return c.run(cmd)
			}
			c = newCluster(t, 1, int(cmd.UintArg(0)), int(cmd.Uint("groups", 1)), int(cmd.Uint("replicas", 0)), strings.Split(cmd.Option("zones"), ",")...)
			c.Wait = cmd.Duration("wait", 0)
			return ""
		}
	})
}

func (c *cluster) run(cmd *scenariotest.Command) string {
	c.trace = nil
	node := func(i int) NodeID { return NodeID(cmd.UintArg(i)) }
	switch cmd.Verb {
	case "start":
		d := c.disk(node(0), StoreID(cmd.Option("dir")))
		if cmd.Option("dir") == "" {
			d = c.startEmpty(node(0))
		}
		if a := cmd.Option("address"); a != "" {
			d.Address = a
		}
		d.Stopping = cmd.Flag("stopping")
		d.Ephemeral = !cmd.Flag("persistent")
		d.behind = cmd.Flag("behind")
		d.Zone = cmp.Or(cmd.Option("zone"), d.Zone)
		c.up[node(0)], d.Draining, d.MachineVersion = d, cmd.Flag("draining"), statemachine.Version(cmd.Uint("version", 1))
	case "stop":
		for i := range cmd.Args() {
			delete(c.up, node(i))
		}
	case "pods":
		for i := range cmd.Args() {
			c.up[node(i)].Name = fmt.Sprint("pod-", i)
		}
	case "uptime":
		uptime, _ := RoundUptime(cmd.Duration("for", 0))
		for id, d := range c.up {
			if len(cmd.Args()) == 0 || slices.Contains(cmd.Args(), fmt.Sprint(id)) {
				d.Uptime = uptime
			}
		}
	case "join":
		for i := range cmd.Args() {
			c.join(node(i))
		}
	case "plan":
		c.elapsed = cmd.Duration("elapsed", 0)
		c.plan()
	case "wait":
		c.wait(cmd.Duration("for", 0))
	case "hide":
		c.hidden = append(c.hidden, c.up[node(0)])
		delete(c.up, node(0))
	case "unhide":
		c.hidden = nil
	case "repair":
		op := map[string]Op{"on": OpEnableRepair, "off": OpDisableRepair}[cmd.Args()[0]]
		require.NoError(c.t, c.change(Change{Op: op}))
	case "resize":
		if err := c.change(Change{ID: cmd.Uint("id", 0), Op: OpResize, Size: int(cmd.UintArg(0))}); err != nil {
			return err.Error() + "\n"
		}
	case "handover":
		return cmp.Or(c.HandoverProblem(node(0), c.reports()), "may exit") + "\n"
	case "round":
		for range cmd.Uint("n", 1) {
			c.round()
		}
	case "settle":
		c.settle()
	case "status":
		c.sync()
		return c.status()
	default:
		if err := c.change(Change{Op: Op(cmd.Verb), Node: node(0)}); err != nil {
			return err.Error() + "\n"
		}
	}
	return strings.Join(append(c.trace, ""), "\n")
}

// status formats the Status without its healthy, active members.
func (c *cluster) status() string {
	var out strings.Builder
	line := func(format string, args ...any) {
		fmt.Fprintln(&out, strings.TrimRight(fmt.Sprintf(format, args...), ": "))
	}
	s := c.Status(c.reports(), c.elapsed)
	line("%d members, machine version %d", len(s.Members), s.MachineVersion)
	for _, m := range s.Members {
		if m.State != StateActive || m.Problem != "" || m.Address != address(m.ID) {
			line("  member %d at %s is %s: %s", m.ID, m.Address, m.State, m.Problem)
		}
	}
	for _, m := range s.Spares {
		line("  spare %d", m.ID)
	}
	for i, g := range s.Groups {
		line("  group %d: voters=%v learners=%v running=%d", i+1, g.Voters, g.Learners, g.Running)
	}
	for _, p := range s.Pending {
		line("  pending %s node=%d group=%d: %s", p.Action, p.Node, p.Group, p.Blocked)
	}
	for _, r := range s.AutoRepair.Recent {
		line("  repaired: %s %d", r.Kind, r.Node)
	}
	for _, w := range s.Warnings {
		line("  warning %s: %s: %s", w.Kind, w.Problem, w.Effect)
	}
	return out.String()
}
