package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/examples/internal/runner"
	"github.com/palisade-go/palisade/transport"
)

const clusterName = "example"

// nodes runs the members in this process. In production, each has its own machine.
type nodes struct {
	root    string
	addrs   []string
	running map[coordinator.NodeID]*coordinator.Coordinator
}

func newNodes(count int) (*nodes, error) {
	addrs, err := runner.FreeAddrs(count)
	if err != nil {
		return nil, err
	}
	root, err := os.MkdirTemp("", "palisade-membership-")
	return &nodes{root, addrs, map[coordinator.NodeID]*coordinator.Coordinator{}}, err
}

func (n *nodes) address(id coordinator.NodeID) string { return n.addrs[id-1] }
func (n *nodes) dir(id coordinator.NodeID) string     { return filepath.Join(n.root, fmt.Sprint(id)) }

// start opens a node. The first one bootstraps the cluster, and the others join it.
func (n *nodes) start(ctx context.Context, id coordinator.NodeID) error {
	node, err := member.Open(ctx, member.Config{
		Dir:     n.dir(id),
		Cluster: clusterName,
		NodeID:  id,
		// A joining node needs only its own address and that of one member.
		Peers:  map[coordinator.NodeID]string{id: n.address(id), 1: n.address(1)},
		Size:   1, // node 1 starts alone
		Join:   len(n.running) > 0,
		TLS:    transport.Insecure,
		Logger: slog.New(slog.DiscardHandler), // keeps the demo's output short; by default, warnings are logged
	})
	if err == nil {
		n.running[id] = node
	}
	return err
}

// wipe stops a node and deletes its data directory.
func (n *nodes) wipe(id coordinator.NodeID) error {
	defer delete(n.running, id)
	return errors.Join(n.running[id].Close(), os.RemoveAll(n.dir(id)))
}

func (n *nodes) close() {
	for _, node := range n.running {
		_ = node.Close()
	}
	_ = os.RemoveAll(n.root)
}
