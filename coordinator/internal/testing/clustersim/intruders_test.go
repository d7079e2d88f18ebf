package clustersim

import (
	"fmt"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

// This file has the faults in which a process with a member's certificate is not that member.

// storedState returns the identity that a member has stored.
func (r *run) storedState(n *node) datadir.State {
	s, err := protocoltest.ReadState(n.Dir)
	require.NoError(r.t, err)
	return s
}

// expectSameDirectories returns a check that no member has stopped or replaced its store since.
func (r *run) expectSameDirectories() func() {
	before := map[*node]catalog.StoreID{}
	for _, n := range r.members {
		before[n] = r.storedState(n).Store
	}
	return func() {
		for n, directory := range before {
			status := n.process.Coordinator.Status()
			require.NoError(r.t, status.Err, "%v", n)
			require.NoError(r.t, status.Member.Err, "%v", n)
			require.Equal(r.t, directory, r.storedState(n).Store, "the directory of %v", n)
		}
	}
}

// runCopies starts copies of the disks of one member, of some or of all, at other addresses.
// Each must stop and keep its data. An original may then restart while they are still there.
func (r *run) runCopies(*node) effect {
	originals := history.Shuffled(r.rng, r.activeMembers())[:history.Pick(r.rng, 1, 1+r.rng.IntN(r.size), r.size)]
	const (
		unchanged       = "the same settings"
		ownSeeds        = "each other as seeds"
		originalAddress = "the addresses of the originals"
	)
	configured := history.Pick(r.rng, unchanged, ownSeeds, originalAddress)
	if configured == originalAddress && r.size == 1 && r.avoids(soleMemberCopied) {
		configured = unchanged
	}
	r.logf("  copies of %v, configured with %s", originals, configured)
	check := r.expectSameDirectories()

	synctest.Wait() // see copyDisk
	var copies []*node
	var addresses []string
	for _, original := range originals {
		image := r.copyDisk(original, afterKill)
		require.NoError(r.t, image.Stores.Rename(original.Dir, image.Dir))
		c := &node{Node: r.newMachine(image), id: original.id, address: fmt.Sprintf("copy%d:7400", original.id)}
		r.healMachine(c)
		r.resetLinks(c)
		addresses = append(addresses, c.address)
		copies = append(copies, c)
	}
	for i, c := range copies {
		require.NoError(r.t, r.tryStart(c, func(cfg *member.Config) {
			switch configured {
			case ownSeeds:
				cfg.Seeds = addresses
			case originalAddress:
				cfg.Advertise = originals[i].address
			}
		}), "start the copy of %v", c)
		defer r.crash(c, afterKill)
	}
	for i, c := range copies {
		wait.For(r.ctx, c.process.Coordinator.Done(), r.progressTimeout())
		require.ErrorIs(r.t, c.process.Coordinator.Status().Err, member.ErrDuplicate, "the copy of %v", c)
		stored := r.storedState(c)
		require.Equal(r.t, r.storedState(originals[i]).Store, stored.Store, "the directory of the copy of %v", c)
		require.Empty(r.t, stored.Discard, "the copy of %v", c)
	}
	e := effect{checkReaction: check}
	if r.rng.IntN(3) == 0 {
		if r.avoids(copyMeetsRestart) {
			time.Sleep(r.ElectionTimeout)
		}
		n := originals[0]
		r.logf("  restart %v", n)
		r.crash(n, afterKill)
		r.start(n)
		e.affected = []*node{n}
	}
	time.Sleep(r.upTo(r.TTL))
	return e
}

// forgeMessages sends catalogs that would stop every member, from a node that is not a member.
func (r *run) forgeMessages(n *node) effect {
	const unknownNode = maxNodeID + 1
	check := r.expectSameDirectories()
	self := transport.Identity{Cluster: clusterName, Node: unknownNode}
	tls := r.authority.tlsFor(self, func() time.Time { return time.Time{} })
	fromUnknown, err := netstream.New(r.ctx, netstream.Config{Identity: self, TLS: tls, Version: protocol.Version, Network: r.network.Host("forger")})
	require.NoError(r.t, err)
	defer fromUnknown.Close()

	c := r.storedState(n).Catalog
	for _, m := range r.members {
		require.NoError(r.t, protocoltest.SendCatalog(r.ctx, fromUnknown, m.address, protocoltest.SupersedingCatalog(c)))
		if r.size > 1 || !r.avoids(soleMemberForgery) {
			require.NoError(r.t, protocoltest.SendCatalog(r.ctx, fromUnknown, m.address, protocoltest.ReplacingCatalog(c)))
		}
	}
	return effect{checkReaction: check}
}
