package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
)

type versionView struct {
	Own            ownVersionView      `json:"palisadectl"`
	MachineVersion uint64              `json:"machine_version,omitzero"`
	Stale          bool                `json:"stale"`
	Members        []memberVersionView `json:"members"`
}

type ownVersionView struct {
	BuildVersion    string `json:"version"`
	ProtocolVersion uint64 `json:"protocol_version"`
}

type memberVersionView struct {
	ID              coordinator.NodeID `json:"id"`
	Label           string             `json:"label"`
	Address         string             `json:"address"`
	Reachable       bool               `json:"reachable"`
	BuildVersion    string             `json:"version,omitzero"`
	ProtocolVersion uint64             `json:"protocol_version,omitzero"`
	MachineVersion  uint64             `json:"machine_version,omitzero"`
}

func (c *cli) versionCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "version",
		Short: "Show the version of palisadectl and of each member",
		Long: `Show the version of Palisade in palisadectl and in each member. Without --endpoints,
it shows only its own. It needs one member, but no quorum.

PROTOCOL and MACHINE are the newest protocol and state machine versions that a member
supports. The cluster's machine version rises once all members support a newer one.
From then on, a member cannot return to a release that lacks it.

The exit code is 0 even if some members are unreachable, and 3 if all are.`,
		Example: "  palisadectl version -o json | jq -r '.members[].version'",
		Args:    exactArgs(0),
		RunE:    func(cmd *cobra.Command, _ []string) error { return c.showVersions(cmd.Context()) },
	}
}

// showVersions prints the version of palisadectl even if it cannot read those of the members.
func (c *cli) showVersions(ctx context.Context) error {
	var info admin.Cluster
	var readErr error
	if c.hasEndpoints() {
		readErr = c.withClient(ctx, func(client *coordinator.Coordinator) (err error) {
			info, err = c.readCluster(ctx, client)
			return err
		})
	}
	view := newVersionView(info)
	if err := c.print(view, view.table); err != nil {
		return err
	}
	if !c.hasEndpoints() && c.output == "table" {
		c.logf("To see the versions of the members, set --endpoints.")
	}
	return readErr
}

func newVersionView(info admin.Cluster) versionView {
	v := versionView{
		Own:            ownVersionView{BuildVersion: protocol.BuildVersion(), ProtocolVersion: protocol.Version},
		MachineVersion: info.MachineVersion,
		Stale:          info.Stale,
		Members:        []memberVersionView{},
	}
	for _, m := range info.Members {
		v.Members = append(v.Members, memberVersionView{
			ID:              m.ID,
			Label:           info.Label(m.ID),
			Address:         m.Address,
			Reachable:       m.BuildVersion != "",
			BuildVersion:    m.BuildVersion,
			ProtocolVersion: m.ProtocolVersion,
			MachineVersion:  m.MachineVersion,
		})
	}
	return v
}

func (v versionView) table(t table) {
	t.row("palisadectl:", v.Own.BuildVersion)
	t.row("Protocol version:", v.Own.ProtocolVersion)
	if len(v.Members) == 0 {
		return
	}
	t.row("Cluster's machine version:", v.MachineVersion)
	t.row()
	t.row("MEMBER", "ADDRESS", "VERSION", "PROTOCOL", "MACHINE")
	for _, m := range v.Members {
		version := m.BuildVersion
		if !m.Reachable {
			version = "unreachable"
		}
		t.row(m.Label, m.Address, version, nonzero(m.ProtocolVersion), nonzero(m.MachineVersion))
	}
}
