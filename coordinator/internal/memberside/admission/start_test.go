package admission

import (
	"testing"

	"github.com/google/uuid"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
)

// Node 1 decides about the start that follows the recorded one of node 2. The tests of package
// gossip show the histories that lead to these cases.
func TestView_CheckStart(t *testing.T) {
	self := Introduction{Store: "one", Incarnation: 1, BootID: uuid.UUID{1}}
	previous := Introduction{Store: "two", Incarnation: 1, BootID: uuid.UUID{2}}
	next := Introduction{Store: "two", Incarnation: 2, BootID: uuid.UUID{3}, Earlier: []uuid.UUID{previous.BootID}}
	copyOfSelf := Record{Store: self.Store, Start: datadir.Start{Incarnation: 2, BootID: uuid.UUID{4}}}
	previousResponds := func(v *View) { v.Reports[2] = catalog.Report{Store: previous.Store} }

	for _, tc := range []struct {
		name   string
		change func(*View, *Candidate)
		code   netstream.Code
		probe  bool
	}{
		{name: "restart", change: func(*View, *Candidate) {}},
		{name: "restart at an unexpected address", change: func(_ *View, c *Candidate) { c.Expected = false }},
		{name: "no start on record", change: func(v *View, c *Candidate) {
			clear(v.State.Peers)
			c.Records = nil
		}},
		{name: "old copy", code: protocol.CodeStaleDataDir, change: func(_ *View, c *Candidate) {
			c.Earlier = []uuid.UUID{{9}}
		}},
		{name: "no report yet", code: protocol.CodeUnconfirmed, change: func(_ *View, c *Candidate) {
			c.Records = nil
		}},
		{name: "previous stream is open", code: protocol.CodeUnconfirmed, probe: true, change: func(v *View, _ *Candidate) {
			previousResponds(v)
		}},
		{name: "previous process has responded since", code: protocol.CodeDuplicateNode, change: func(v *View, _ *Candidate) {
			previousResponds(v)
			v.Peers[2] = Peer{Admitted: previous, Duplicate: next.Start()}
		}},
		{name: "has run with a copy of a node without a quorum", change: func(_ *View, c *Candidate) {
			c.Records = []Record{copyOfSelf}
		}},
		{name: "has run with a copy elsewhere", code: protocol.CodeUnconfirmed, change: func(_ *View, c *Candidate) {
			c.Expected = false
			c.Records = []Record{copyOfSelf}
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			v := View{
				State:   datadir.State{Node: 1, Store: self.Store, Peers: map[catalog.StoreID]datadir.Start{previous.Store: previous.Start()}},
				Self:    self,
				Reports: catalog.Reports{1: {Store: self.Store}},
				Peers:   map[catalog.NodeID]Peer{2: {Admitted: previous}},
			}
			c := Candidate{Node: 2, Introduction: next, Expected: true, Records: []Record{}}
			tc.change(&v, &c)
			d := v.CheckStart(c)
			require.Equal(t, tc.probe, d.Probe)
			if tc.code == 0 {
				require.Nil(t, d.Rejected)
				return
			}
			require.NotNil(t, d.Rejected)
			require.Equal(t, tc.code, d.Rejected.Code)
		})
	}
}
