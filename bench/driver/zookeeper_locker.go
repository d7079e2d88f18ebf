package driver

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/palisade-go/palisade/bench/loadgen"
)

// zkLocker implements the lock recipe from the ZooKeeper documentation. Each client
// creates an ephemeral sequential znode under the key. The lowest sequence number
// holds the lock, and every other client watches its predecessor.
//
// zk.Lock is unsuitable for the failover workload: after a connection loss it
// leaves its znode behind, which blocks the next attempt.
type zkLocker struct {
	address string
	ttl     time.Duration
	conn    *zk.Conn // nil after the session is closed
	held    []string // znode paths in creation order
}

// dialZooKeeper returns a locker with a new session on the server at address.
func dialZooKeeper(ctx context.Context, address string, ttl time.Duration) (loadgen.Locker, error) {
	l := &zkLocker{address: address, ttl: ttl}
	return l, l.connect(ctx)
}

type zkNopLogger struct{}

func (zkNopLogger) Printf(string, ...any) {}

func (l *zkLocker) connect(ctx context.Context) error {
	conn, events, err := zk.Connect([]string{l.address}, l.ttl, zk.WithLogger(zkNopLogger{}))
	if err != nil {
		return err
	}
	for {
		select {
		case event := <-events:
			if event.State == zk.StateHasSession {
				l.conn = conn
				return nil
			}
		case <-ctx.Done():
			conn.Close()
			return fmt.Errorf("connect to %s: %w", l.address, context.Cause(ctx))
		}
	}
}

// Acquire locks the keys sequentially, because the recipe covers one key.
func (l *zkLocker) Acquire(ctx context.Context, keys []string) error {
	if l.conn == nil {
		if err := l.connect(ctx); err != nil {
			return err
		}
	}
	for _, key := range keys {
		node, err := l.enqueue(ctx, "/"+key)
		if err != nil {
			return errors.Join(err, l.Close()) // the znode may exist despite the error
		}
		l.held = append(l.held, node)
		if err := l.wait(ctx, node); err != nil {
			return errors.Join(err, l.Release(ctx))
		}
	}
	return nil
}

// Release deletes the locker's znodes.
func (l *zkLocker) Release(ctx context.Context) error {
	for _, node := range slices.Backward(l.held) {
		err := l.retry(ctx, func() error { return l.conn.Delete(node, -1) })
		if err != nil && !errors.Is(err, zk.ErrNoNode) {
			return errors.Join(err, l.Close())
		}
	}
	l.held = nil
	return nil
}

// Close ends the session, which deletes its ephemeral znodes.
func (l *zkLocker) Close() error {
	if l.conn != nil {
		l.conn.Close()
	}
	l.conn, l.held = nil, nil
	return nil
}

const zkRetryInterval = 5 * time.Millisecond

// retry repeats an idempotent request until it no longer fails with a connection
// error, or ctx is done.
func (l *zkLocker) retry(ctx context.Context, request func() error) error {
	for {
		err := request()
		if !errors.Is(err, zk.ErrConnectionClosed) && !errors.Is(err, zk.ErrNoServer) {
			return err
		}
		timer := time.NewTimer(zkRetryInterval)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return context.Cause(ctx)
		}
	}
}

// enqueue creates a sequential znode under key, creating its parents if needed.
func (l *zkLocker) enqueue(ctx context.Context, key string) (string, error) {
	acl := zk.WorldACL(zk.PermAll)
	for {
		// A protected create finds its own znode again after a connection loss.
		node, err := l.conn.CreateProtectedEphemeralSequential(key+"/lock-", nil, acl)
		if !errors.Is(err, zk.ErrNoNode) {
			return node, err
		}
		for i := range key {
			if i == 0 || key[i] != '/' {
				continue
			}
			if err := l.ensureNode(ctx, key[:i]); err != nil {
				return "", err
			}
		}
		if err := l.ensureNode(ctx, key); err != nil {
			return "", err
		}
	}
}

// ensureNode creates a persistent znode if it does not exist.
func (l *zkLocker) ensureNode(ctx context.Context, name string) error {
	err := l.retry(ctx, func() error {
		_, err := l.conn.Create(name, nil, 0, zk.WorldACL(zk.PermAll))
		return err
	})
	if errors.Is(err, zk.ErrNodeExists) {
		return nil
	}
	return err
}

// wait blocks until node has no predecessor.
func (l *zkLocker) wait(ctx context.Context, node string) error {
	for {
		predecessor, err := l.predecessor(ctx, node)
		if err != nil || predecessor == "" {
			return err
		}
		var exists bool
		var deleted <-chan zk.Event
		err = l.retry(ctx, func() (err error) {
			exists, _, deleted, err = l.conn.ExistsW(predecessor)
			return err
		})
		if err != nil {
			return err
		}
		if !exists {
			continue
		}
		select {
		case <-deleted: // also fires on connection loss, so check again
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// predecessor returns the znode immediately before node, or "" if node is first.
func (l *zkLocker) predecessor(ctx context.Context, node string) (string, error) {
	key := path.Dir(node)
	var names []string
	err := l.retry(ctx, func() (err error) {
		names, _, err = l.conn.Children(key)
		return err
	})
	if err != nil {
		return "", err
	}
	seq, last := zkSequence(node), ""
	found := false
	for _, name := range names {
		found = found || name == path.Base(node)
		if n := zkSequence(name); n < seq && (last == "" || n > zkSequence(last)) {
			last = name
		}
	}
	if !found {
		return "", zk.ErrSessionExpired // the znode was deleted with the session
	}
	if last == "" {
		return "", nil
	}
	return key + "/" + last, nil
}

// zkSequence returns a znode's sequence suffix. Suffixes are zero-padded, so they
// can be compared as strings.
func zkSequence(node string) string { return node[strings.LastIndexByte(node, '-')+1:] }
