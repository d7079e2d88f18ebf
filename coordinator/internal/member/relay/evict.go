package relay

import "github.com/palisade-go/palisade/coordinator/internal/protocol"

// checkEvictedLocked returns a *protocol.EvictedError if the tenant of c's peer is evicted.
func (s *Server) checkEvictedLocked(c *serverConn) error {
	name := c.process.Client
	if c.isOperator() || !s.access.Evictions.Has(name) {
		return nil
	}
	cluster := s.latest.Load()
	return &protocol.EvictedError{
		Name:       name,
		Cluster:    cluster.ID,
		Generation: cluster.Generation,
		// The rules can be newer than the description, which waits until the catalog is stored.
		Version: max(cluster.Version, s.access.Evictions.Version),
	}
}
