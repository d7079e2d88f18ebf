package dashboard

import (
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
)

// labels holds the names by which the Members table shows the nodes. They differ even if the
// nodes have the same Config.Name, as they do by default on one machine.
type labels map[coordinator.NodeID]string

// newLabels returns the admin.Cluster.Label of each node. A client has no admin.Cluster, but the
// members send it the same labels as the names of its peers.
func newLabels(cluster admin.Cluster, peers []coordinator.PeerStatus) labels {
	l := labels{}
	for _, p := range peers {
		if p.Name != "" {
			l[p.NodeID] = p.Name
		}
	}
	for _, m := range slices.Concat(cluster.Members, cluster.Spares) {
		l[m.ID] = cluster.Label(m.ID)
	}
	return l
}

// readLabels returns the current labels. It does not block.
func (d *Dashboard) readLabels() labels {
	a := d.attached.Load()
	if a == nil {
		return nil
	}
	return newLabels(admin.DescribeLocal(a.node), a.node.Status().Peers)
}

// node returns the label of a node, or its ID if it has none.
func (l labels) node(id coordinator.NodeID) string {
	if label, ok := l[id]; ok {
		return label
	}
	return fmt.Sprint(id)
}

// process returns the label of a holder or waiter. A node that the table does not list, such as a
// former member, may have the name of another node, so its label includes its ID.
func (l labels) process(p coordinator.Process) string {
	if p.Client != "" || p.Instance == "" {
		return p.String()
	}
	if label, ok := l[p.Node]; ok {
		return label
	}
	return fmt.Sprintf("%v#%d", p, p.Node)
}
