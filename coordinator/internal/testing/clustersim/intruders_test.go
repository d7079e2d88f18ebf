package clustersim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/admin"
	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/member/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/forge"
	"github.com/palisade-go/palisade/coordinator/internal/testing/workload"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// This file has the faults in which a process with a member's certificate is not that member.

// storedState returns the identity that a member has stored.
func (r *run) storedState(n *node) datadir.State {
	s, err := forge.ReadState(n.Dir)
	require.NoError(r.t, err)
	return s
}

// expectSameDirectories returns a check that no member has stopped or replaced its store since.
func (r *run) expectSameDirectories() func() {
	before := map[*node]catalog.DirectoryID{}
	for _, n := range r.members {
		before[n] = r.storedState(n).Directory
	}
	return func() {
		for n, directory := range before {
			status := n.process.Coordinator.Status()
			require.NoError(r.t, status.Err, "%v", n)
			require.True(r.t, status.Member.Admitted, "%v: %v", n, status.Member.Err)
			require.Equal(r.t, directory, r.storedState(n).Directory, "the directory of %v", n)
		}
	}
}

// runCopies starts copies of the disks of n and of some other members, or of all, at other addresses.
// Each must stop and keep its data. n may then restart while they are still there.
func (r *run) runCopies(n *node) effect {
	others := workload.Shuffled(r.rng, without(r.members, n))
	originals := append(others[:workload.Pick(r.rng, 0, r.rng.IntN(len(others)+1), len(others))], n)
	const (
		ownAddress = "their own address"
		ownPeers   = "each other's addresses"
		unchanged  = "the addresses of the originals"
	)
	configured := workload.Pick(r.rng, ownAddress, ownPeers, unchanged)
	if configured == unchanged && len(r.members) == 1 && r.avoids(soleMemberCopied) {
		configured = ownAddress
	}
	r.logf("  copies of %v, configured with %s", originals, configured)
	check := r.expectSameDirectories()

	synctest.Wait() // see copyDisk
	var copies []*node
	addresses := map[coordinator.NodeID]string{}
	for _, original := range originals {
		image := r.copyDisk(original, afterKill)
		require.NoError(r.t, image.Stores.Rename(original.Dir, image.Dir))
		c := &node{Node: r.newMachine(image), id: original.id, address: fmt.Sprintf("copy%d:7400", original.id)}
		r.healMachine(c)
		r.resetLinks(c)
		addresses[c.id] = c.address
		copies = append(copies, c)
	}
	for _, c := range copies {
		require.NoError(r.t, r.tryStart(c, func(cfg *member.Config) {
			switch configured {
			case ownAddress:
				cfg.Peers[c.id] = c.address
			case ownPeers:
				maps.Copy(cfg.Peers, addresses)
			case unchanged: // Peers already has the addresses of the originals
			}
		}), "start the copy of %v", c)
		defer r.crash(c, afterKill)
	}
	for i, c := range copies {
		wait.For(r.ctx, c.process.Coordinator.Done(), r.progressTimeout())
		require.ErrorIs(r.t, c.process.Coordinator.Status().Err, member.ErrDuplicate, "the copy of %v", c)
		stored := r.storedState(c)
		require.Equal(r.t, r.storedState(originals[i]).Directory, stored.Directory, "the directory of the copy of %v", c)
		require.Empty(r.t, stored.Discard, "the copy of %v", c)
	}
	e := effect{checkReaction: check}
	if r.rng.IntN(3) == 0 {
		if r.avoids(copyMeetsRestart) {
			time.Sleep(r.ElectionTimeout)
		}
		r.logf("  restart %v", n)
		r.crash(n, afterKill)
		r.start(n)
		e.affected = []*node{n}
	}
	time.Sleep(r.upTo(r.TTL))
	return e
}

// removedNode returns the ID of a node whose removal every member has stored. If there is none, it
// adds and removes a node that never starts.
func (r *run) removedNode() coordinator.NodeID {
	const unused coordinator.NodeID = 1000
	id := unused
	operator := r.admin.process.Coordinator
	if removed := r.storedState(r.members[0]).Catalog.Removed; len(removed) > 0 {
		id = coordinator.NodeID(workload.Pick(r.rng, removed...))
	} else {
		r.eventually("add a node", func(ctx context.Context) error { return admin.AddMember(ctx, operator, id, "unused:7400") })
		r.eventually("remove that node", func(ctx context.Context) error {
			if err := admin.RemoveMember(ctx, operator, id); !errors.Is(err, coordinator.ErrNotMember) {
				return err
			}
			return nil // an earlier attempt succeeded
		})
	}
	r.eventually("store the removal", func(context.Context) error {
		for _, n := range r.members {
			if !r.storedState(n).Catalog.WasRemoved(catalog.NodeID(id)) {
				return fmt.Errorf("%v has not stored the removal of node %d", n, id)
			}
		}
		return nil
	})
	return id
}

// forgeMessages sends catalogs that would stop every member, from a removed node and from one that
// has never been a member. The removed node also makes admin calls.
func (r *run) forgeMessages(n *node) effect {
	const unknownNode = 2000
	check := r.expectSameDirectories()
	removed := r.removedNode()
	r.logf("  as node %d", removed)
	endpoint := func(id coordinator.NodeID) *transport.Endpoint {
		self := transport.Identity{Cluster: clusterName, Node: uint64(id)}
		tls := r.tlsFor(self, func() time.Time { return time.Time{} })
		e, err := transport.New(r.ctx, transport.Config{Identity: self, TLS: tls, Version: protocol.Version, Network: r.network.Host("forger")})
		require.NoError(r.t, err)
		return e
	}
	fromRemoved := endpoint(removed)
	defer fromRemoved.Close()
	fromUnknown := endpoint(unknownNode)
	defer fromUnknown.Close()

	c := r.storedState(n).Catalog
	for _, m := range r.members {
		require.NoError(r.t, forge.SendCatalog(r.ctx, fromRemoved, m.address, forge.Superseding(c)))
		require.NoError(r.t, forge.SendCatalog(r.ctx, fromRemoved, m.address, forge.Replacing(c)))
		require.NoError(r.t, forge.SendCatalog(r.ctx, fromUnknown, m.address, forge.Superseding(c)))
		if len(r.members) > 1 || !r.avoids(soleMemberForgery) {
			require.NoError(r.t, forge.SendCatalog(r.ctx, fromUnknown, m.address, forge.Replacing(c)))
		}
	}
	for _, request := range []protocol.AdminRequest{
		{Change: catalog.Change{ID: r.rng.Uint64(), Op: catalog.OpAdd, Node: catalog.NodeID(removed), Address: "forger:7400"}},
		{Revoke: &statemachine.Revoke{Key: "key", Token: 1}},
	} {
		// Only a member with a replica of the right group answers.
		r.eventually("refuse the admin call of a removed node", func(ctx context.Context) error {
			err := forge.Admin(ctx, fromRemoved, workload.Pick(r.rng, r.members...).address, request)
			require.Error(r.t, err, "admin call of a removed node")
			if errors.Is(err, catalog.ErrPermissionDenied) {
				return nil
			}
			return err
		})
	}
	return effect{checkReaction: check}
}
