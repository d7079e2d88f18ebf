package catalog

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/statemachine"
)

func TestDecode(t *testing.T) {
	const stored = `{"ID":9,"Version":2,"Generation":1,"Replicas":3,"MaxTTL":60,"Size":3,"MachineVersion":2,"BootstrapVersion":1,"Wait":63,"Origin": 8,` +
		`"Members":[{"ID":1,"Address":"n1:1","Store":"a","Leaving":true},{"ID":2,"Address":"n2:1","Store":"b","Stopping":true}],` +
		`"Groups":[{"Initial":[1],"Replicas":[{"ID":1,"Store":"a","Voter":true,"Leaving":true},{"ID":8589934594,"Replaces":1,"Store":"b"}]}],` +
		`"Changes":[{"ID":7,"Op":"remove","Node":1,"By":"admin"}]}`
	c, err := Decode(stored)
	require.NoError(t, err)
	require.JSONEq(t, stored, c.Encode())

	for name, edit := range map[string][2]string{
		"syntax":                    {`{`, `[`},
		"no cluster ID":             {`"ID":9`, `"ID":0`},
		"no size":                   {`"Size"`, `"Other"`},
		"no groups":                 {`Groups`, `Other`},
		"no initial voters":         {`[1]`, `[]`},
		"duplicate member":          {`"Members":[`, `"Members":[{"ID":1,"Store":"a"},`},
		"replica of unknown member": {`8589934594`, `3`},
		"member without a store":    {`:1","Store":"b"`, `:1"`},
		"replica of later version":  {`"Version":2`, `"Version":1`},
		"shared directory":          {`"b"}`, `"a"}`},
	} {
		_, err := Decode(strings.ReplaceAll(stored, edit[0], edit[1]))
		require.Error(t, err, name)
	}
}

func TestNext(t *testing.T) {
	// A replica is a node ID with flags. In Raft it is a Voter, a Learner, Removed or absent. It
	// may be leaving (-), down (!), stalled (?) or caught up (+). It may replace the
	// replica before it (<). Replica 1 is the leader.
	for name, tc := range map[string]struct {
		replicas string
		want     Step
	}{
		"stable":                         {"1V 2V 3V!", Step{}},
		"add":                            {"1V 2V 3V 4+", Step{AddLearner, 4}},
		"add waits for start":            {"1V 2V 3V 4!", Step{}},
		"add ignores a stall":            {"1V 2V 3V 4?", Step{AddLearner, 4}},
		"canceled add is barred":         {"1V 2V 3V 4-", Step{Remove, 4}},
		"running voter waits":            {"1V 2V 3V- 4L<", Step{}},
		"running voter goes last":        {"1V 2V 3V- 4L+<", Step{Promote, 4}},
		"failed voter waits":             {"1V 2V 3V-! 4L<", Step{}},
		"failed voter goes first":        {"1V 2V 3V-! 4L+<", Step{Remove, 3}},
		"failed voter waits for its own": {"1V 2V 3V-! 3L< 4V", Step{}},
		"failed voters are independent":  {"1V 2V 3V 4V-! 4!< 5V-! 5L+<", Step{Remove, 5}},
		"exchange waits for the mark":    {"1V 2V 3V! 4L+<", Step{}},
		"other learner is behind":        {"1V 2V 3V- 4V< 5L", Step{Remove, 3}},
		"unreplaced voter waits":         {"1V 2V 3V- 4L", Step{}},
		"sole voter waits":               {"1V 2L+ 3L", Step{}},
		"second promotion":               {"1V 2V 3L+", Step{Promote, 3}},
		"promotion needs a majority":     {"1V 2V! 3V! 4L+", Step{}},
		"removal needs a majority":       {"1V 2V 3V- 4V! 5V!", Step{}},
		"removal leaves two voters":      {"1V 2V-", Step{}},
		"leader steps down":              {"1V- 2V 3V 4V", Step{StepDown, 1}},
		"stalled voter is no quorum":     {"1V 2V? 3V- 4V?", Step{}},
		"stalled voter goes first":       {"1V 2V 3V-? 4L+<", Step{Remove, 3}},
		"outdated catalog":               {"1V 2V 3V- 4R", Step{}},
	} {
		var g Group
		var m Membership
		reports := Reports{}
		for text := range strings.FieldsSeq(tc.replicas) {
			id := ReplicaID(text[0] - '0')
			if _, taken := g.replica(id); taken {
				id += 1 << 32
			}
			r := Replica{ID: id, Leaving: strings.Contains(text, "-")}
			if strings.Contains(text, "<") {
				r.Replaces = g.Replicas[len(g.Replicas)-1].ID
			}
			g.Replicas = append(g.Replicas, r)
			if ids := map[byte]*[]ReplicaID{'V': &m.Voters, 'L': &m.Learners, 'R': &m.Removed}[text[1]]; ids != nil {
				*ids = append(*ids, id)
			}
			if !strings.Contains(text, "!") {
				report := ReplicaReport{ID: id, CaughtUp: strings.Contains(text, "+")}
				if strings.Contains(text, "?") {
					report.Lags = []Lag{{Replica: id, Cause: LagNotApplying}}
				}
				reports[id.Node()] = Report{Replicas: map[statemachine.GroupID]ReplicaReport{1: report}}
			}
		}
		require.Equal(t, tc.want, g.Next(1, 1, m, reports), name)
	}
}

func TestLabel(t *testing.T) {
	c := &Catalog{Members: []Member{{ID: 1, Name: "a"}, {ID: 2, Name: "b"}, {ID: 3, Name: "b"}, {ID: 5, Name: "2"}}}
	require.Equal(t, "a,b#3,node 4,2#5", c.Label(1, 3, 4, 5))
}

func TestIsPreferred_ParsesName(t *testing.T) {
	c := Catalog{Settings: Settings{Size: 3}}
	for name, want := range map[string]bool{"my-app-2": true, "app-3": false, "app-x": false, "2": false} {
		require.Equal(t, want, c.isPreferred(Member{Name: name}), name)
	}
}
