package netstream

import (
	"fmt"
	"net"
	"net/netip"
	"testing"

	"github.com/stretchr/testify/require"
)

// backlogConn has a remote address and records whether it was closed.
type backlogConn struct {
	net.Conn
	from   string
	closed bool
}

func (c *backlogConn) RemoteAddr() net.Addr {
	return net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(c.from), 1))
}

func (c *backlogConn) Close() error {
	c.closed = true
	return nil
}

func TestBacklog(t *testing.T) {
	const limit = 16
	add := func(b *backlog, from string, count int) (added []*pendingConn) {
		for range count {
			pending, _ := b.add(&backlogConn{from: from}, func() {})
			added = append(added, pending)
		}
		return added
	}
	countClosed := func(conns []*pendingConn) (count int) {
		for _, pending := range conns {
			if pending.conn.(*backlogConn).closed {
				count++
			}
		}
		return count
	}
	t.Run("drops the oldest", func(t *testing.T) {
		b := &backlog{limit: limit}
		conns := add(b, "10.0.0.1", limit+2)
		require.Equal(t, 2, countClosed(conns[:2]))
		require.Zero(t, countClosed(conns[2:]))
		require.False(t, b.remove(conns[0]))
	})
	t.Run("drops from the busiest source", func(t *testing.T) {
		b := &backlog{limit: limit}
		early := add(b, "10.0.0.2", 3)
		flood := add(b, "10.0.0.1", 10*limit)
		late := add(b, "10.0.0.3", 3)
		require.Zero(t, countClosed(early)+countClosed(late))
		require.Equal(t, 9*limit+6, countClosed(flood))
	})
	t.Run("groups IPv6 by prefix", func(t *testing.T) {
		b := &backlog{limit: limit}
		members := add(b, "2001:db8:0:2::1", 2)
		for i := range 2 * limit {
			add(b, fmt.Sprintf("2001:db8:0:1::%x", i), 1)
		}
		require.Zero(t, countClosed(members))
	})
	t.Run("remove frees an entry", func(t *testing.T) {
		b := &backlog{limit: limit}
		conns := add(b, "10.0.0.1", limit-1)
		require.True(t, b.remove(add(b, "10.0.0.2", 1)[0]))
		require.Len(t, b.sources, 1)
		add(b, "10.0.0.1", 1)
		require.Zero(t, countClosed(conns))
		b.close()
		require.Equal(t, len(conns), countClosed(conns))
	})
}
