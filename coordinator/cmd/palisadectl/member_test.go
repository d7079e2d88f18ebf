package main

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
)

func TestMember_SparesAndNames(t *testing.T) {
	testutil.Integration(t)
	addrs := testutil.ReserveAddrs(t, 5)
	t.Setenv("PALISADE_ENDPOINTS", strings.Join(addrs, ","))
	t.Setenv("PALISADE_CLUSTER", "billing")
	t.Setenv("PALISADE_INSECURE", "true")
	t.Setenv("PALISADE_COMMAND_TIMEOUT", "1m")
	var processes []*coordinator.Coordinator
	var controls []hooks.Controls
	ctx := hooks.With(t.Context(), hooks.Env{OnOpen: func(c hooks.Controls) { controls = append(controls, c) }})
	start := func(names ...string) {
		for _, name := range names {
			c, err := member.Open(ctx, member.Config{
				Dir: t.TempDir(), Storage: member.Persistent, Cluster: "billing", Seeds: addrs[:3], TLS: transport.Insecure,
				Name: name, Listen: addrs[len(processes)], Groups: 1, ElectionTimeout: 300 * time.Millisecond, TTL: 2 * time.Second, MaxTTL: 2 * time.Second,
			})
			require.NoError(t, err)
			t.Cleanup(func() { c.Close() })
			processes = append(processes, c)
		}
	}
	start("a", "b", "c")
	awaitOutput(t, "status", 0, `Size: +3\n`, `\na +\S+ +active `, `\n1 +[abc] +[abc],[abc],[abc] `)
	awaitOutput(t, "version", 0, `\na +\S+ +`+versionPattern)
	expect(t, "member resize 2", exitUsage, "3 to 63")
	expect(t, "member resize 8", exitUsage, "set it to 7 or 14")

	start("d")
	awaitOutput(t, "member list", 0, `\nd +\S+ +spare `)
	expect(t, "member remove d", exitRefused, `no member is named "d"`)
	expect(t, "member remove a", 0, "Finished: remove member a")
	awaitOutput(t, "status", 0, `\na +\S+ +spare `, `^Cluster: .*\nHealth: `, `handover: 1`, `\nGROUP .*(\n\d.*)+\n$`)
	awaitOutput(t, "status -o json", 0, `d replaces a, because an operator`)
	awaitOutput(t, "member resize 5 --wait-timeout 500ms", exitPending, "too few spares")

	start("d")
	expect(t, "member resize 5", 0, "Finished: resize to 5 members")
	awaitOutput(t, "status", 0, ` 5/5\n`)
	expect(t, "member remove d", exitUsage, `ambiguous: use d#\d+ at \S+, or d#\d+ at `)

	require.NoError(t, processes[2].Close())
	const recovery = "recover --yes --replace"
	expect(t, recovery, exitRefused, "no answer from "+addrs[2], "--stopped")
	expect(t, recovery+" --stopped "+addrs[2], 0, "generation 1, size: 3", `\n  a answers at `, "the data of c, last at", "Finished")
	awaitOutput(t, "status", 0, ` spare `, ` 3/3\n`)
	expect(t, "member resize 1", exitRefused, "recover --replace")

	t.Log("Only a spare is left.")
	for i, c := range processes {
		if !c.Status().Member.Spare {
			require.NoError(t, controls[i].Kill())
		}
	}
	awaitOutput(t, "status", exitUnavailable, `^palisadectl: no quorum in group 1, because the data of .* is lost or unreachable; no answer from .*\nEffect: .*palisadectl recover.*\nNext step: someone must act`)
}

func TestStatus_ShowsExchange(t *testing.T) {
	var out strings.Builder
	statusTable(table{&out}, admin.Cluster{
		Members: []admin.Member{{ID: 7, Name: "a", Exchange: "b replaces a, because it is unreachable"}},
		Pending: []admin.PendingStep{{Node: 7, Action: admin.ActionRemoveMember}},
	})
	require.Contains(t, out.String(), "Exchange:\tb replaces a, because it is unreachable\n")
	require.Contains(t, out.String(), "remove member\ta\t")
}
