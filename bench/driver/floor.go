package driver

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/palisade-go/palisade/bench/loadgen"
	"github.com/palisade-go/palisade/bench/process"
)

// This file measures the least that a durable, replicated write costs on this machine.
//
// Three processes each have a log file. For each operation, the leader sends a record to
// both followers over TCP, and then writes and syncs it. Each follower writes and syncs the
// record and replies with one byte. The operation is complete when the leader has synced and
// one follower has replied, which makes a majority. There is no other protocol, no encoding
// and no state machine.
//
// The slower follower may be one record behind, but not more. Its sync therefore competes
// with the next operation for the disk, as it would in Raft.
//
// Acquire and Release are one operation each.

// Floor starts the three processes. Its clusters have one pool, on the leader, which
// supports one worker.
type Floor struct{}

// Name implements Driver.
func (Floor) Name() string { return "floor" }

// Version implements Driver.
func (Floor) Version() string { return "this checkout" }

// Missing implements Driver.
func (Floor) Missing() string { return "" }

// floorCluster holds the processes. The last one is the leader.
type floorCluster struct{ nodes []*process.Process }

// Open implements Driver.
func (Floor) Open(ctx context.Context, s Config) (Cluster, error) {
	c := &floorCluster{}
	if err := c.open(ctx, s.Dir); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

func (c *floorCluster) open(ctx context.Context, dir string) error {
	var followers []string
	for i := range Members {
		name := fmt.Sprint("floor", i+1)
		node, err := process.StartRole(dir, name, floorRole)
		if err != nil {
			return err
		}
		c.nodes = append(c.nodes, node)
		if err := node.Call(ctx, "OpenLog", filepath.Join(dir, name), &process.Empty{}); err != nil {
			return err
		}
		if i == Members-1 {
			break
		}
		var address string
		if err := node.Call(ctx, "Follow", process.Empty{}, &address); err != nil {
			return err
		}
		followers = append(followers, address)
	}
	return c.leader().Call(ctx, "Lead", followers, &process.Empty{})
}

func (c *floorCluster) leader() *process.Process { return c.nodes[len(c.nodes)-1] }

// Pools implements Cluster.
func (c *floorCluster) Pools() []Pool { return []Pool{c.leader().Pool()} }

// PIDs implements Cluster.
func (c *floorCluster) PIDs() []int { return process.PIDs(c.nodes) }

// Close implements Cluster.
func (c *floorCluster) Close() error { return process.StopAll(c.nodes, syscall.SIGTERM) }

// floorRole is the child process role of a node.
const floorRole = "floor"

const (
	floorRecordBytes = 256 // about one log entry with one acquire
	floorLogBytes    = 1 << 20
)

// floorNode is the RPC service of a node process. Its connections end with the process.
type floorNode struct {
	process.PoolService
	log    *os.File
	offset int64
}

// newFloorNode returns an unopened node.
func newFloorNode() process.Service { return &floorNode{} }

// OpenLog creates the log. Records overwrite it cyclically, so that a sync does not have to
// wait for the file system's journal. The file is written page by page: one large write
// could make the kernel cache it in larger units, which cost more to write back.
func (n *floorNode) OpenLog(path string, _ *process.Empty) (err error) {
	if n.log, err = os.Create(path); err != nil {
		return err
	}
	page := make([]byte, os.Getpagesize())
	for range floorLogBytes / len(page) {
		if _, err := n.log.Write(page); err != nil {
			return err
		}
	}
	return n.log.Sync()
}

// store writes a record to the log and syncs it.
func (n *floorNode) store(record []byte) error {
	if _, err := n.log.WriteAt(record, n.offset); err != nil {
		return err
	}
	n.offset = (n.offset + floorRecordBytes) % floorLogBytes
	return unix.Fdatasync(int(n.log.Fd()))
}

// Follow makes the node a follower, and reports the address that the leader must dial.
func (n *floorNode) Follow(_ process.Empty, address *string) error {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	*address = listener.Addr().String()
	go func() {
		defer listener.Close()
		if conn, err := listener.Accept(); err == nil {
			n.follow(conn)
		}
	}()
	return nil
}

// follow stores and acknowledges records until an error, which the leader sees as a closed
// connection.
func (n *floorNode) follow(conn net.Conn) {
	defer conn.Close()
	record := make([]byte, floorRecordBytes)
	for {
		if _, err := io.ReadFull(conn, record); err != nil {
			return
		}
		if err := n.store(record); err != nil {
			return
		}
		if _, err := conn.Write(record[:1]); err != nil {
			return
		}
	}
}

// Lead makes the node the leader of the followers at the given addresses.
func (n *floorNode) Lead(addresses []string, _ *process.Empty) error {
	var followers []io.ReadWriter
	for _, address := range addresses {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return err
		}
		followers = append(followers, conn)
	}
	l := newFloorLeader(n.store, followers)
	n.Workers = loadgen.NewPool(func(context.Context) (loadgen.Locker, error) { return l, nil })
	return nil
}

// Close closes the log.
func (n *floorNode) Close() error { return n.log.Close() }

// floorLeader implements loadgen.Locker.
type floorLeader struct {
	store     func(record []byte) error
	followers []io.ReadWriter
	record    []byte
	replies   chan floorReply
	pending   []int // number of unacknowledged records, by follower
}

// floorReply is a follower's acknowledgment of one record, or the error that ended its connection.
type floorReply struct {
	follower int
	err      error
}

func newFloorLeader(store func([]byte) error, followers []io.ReadWriter) *floorLeader {
	l := &floorLeader{
		store:     store,
		followers: followers,
		record:    make([]byte, floorRecordBytes),
		replies:   make(chan floorReply, 3*len(followers)), // two pending records and an error each
		pending:   make([]int, len(followers)),
	}
	for i, conn := range followers {
		go func() {
			ack := make([]byte, 1)
			for {
				_, err := io.ReadFull(conn, ack)
				l.replies <- floorReply{i, err}
				if err != nil {
					return
				}
			}
		}()
	}
	return l
}

// commit stores one record on a majority.
func (l *floorLeader) commit() error {
	for i, conn := range l.followers {
		if _, err := conn.Write(l.record); err != nil {
			return err
		}
		l.pending[i]++
	}
	if err := l.store(l.record); err != nil {
		return err
	}
	for slices.Min(l.pending) > 0 || slices.Max(l.pending) > 1 {
		r := <-l.replies
		if r.err != nil {
			return fmt.Errorf("follower %d: %w", r.follower+1, r.err)
		}
		l.pending[r.follower]--
	}
	return nil
}

func (l *floorLeader) Acquire(context.Context, []string) error { return l.commit() }
func (l *floorLeader) Release(context.Context) error           { return l.commit() }
func (l *floorLeader) Close() error                            { return nil }
