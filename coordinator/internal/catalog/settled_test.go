package catalog

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/palisade-go/palisade/statemachine"
)

func TestIsSettled(t *testing.T) {
	for name, change := range map[string]func(*Catalog, Reports){
		"wait after a recovery": func(c *Catalog, _ Reports) { c.Wait = time.Minute },
		"unwanted member":       func(c *Catalog, _ Reports) { c.Members[2].Unwanted = true },
		"leaving replica":       func(c *Catalog, _ Reports) { c.Groups[1].Replicas[2].Leaving = true },
		"planned move":          func(c *Catalog, _ Reports) { c.Groups[1].Target = []NodeID{1, 2, 4} },
		"stopped replica":       func(_ *Catalog, r Reports) { delete(r[3].Replicas, 2) },
		"election":              func(_ *Catalog, r Reports) { r[1].Replicas[2] = ReplicaReport{ID: 1} },
	} {
		c := clusterOf(t, 1, 2, 3)
		reports := Reports{}
		for _, m := range c.Members {
			replica := ReplicaReport{ID: ReplicaID(m.ID)}
			if m.ID == 1 {
				replica.Term = 1
			}
			replicas := map[statemachine.GroupID]ReplicaReport{1: replica, 2: replica}
			reports[m.ID] = Report{Cluster: c.ID, Store: m.Store, Uptime: provenUptime, Replicas: replicas}
		}
		assert.True(t, c.isSettled(reports), name)
		change(c, reports)
		assert.False(t, c.isSettled(reports), name)
	}
}
