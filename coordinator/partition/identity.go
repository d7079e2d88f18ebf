package partition

import "github.com/palisade-go/palisade/coordinator"

// An identity is what all starts of one process have in common.
type identity struct {
	process coordinator.Process
	value   string
}

func identityOf(h coordinator.Holder) identity {
	_, value := parseMetadata(h.Metadata)
	return identity{h.Process, value}
}

func (o Owner) identity() identity { return identity{o.Process, o.Value} }

// self returns the Process that the holders of s's Coordinator have.
func (s *Set) self() coordinator.Process {
	status := s.c.Status()
	return coordinator.Process{Node: status.NodeID, Client: status.Client, Instance: status.Instance}
}
