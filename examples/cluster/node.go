package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/examples/internal/document"
	"github.com/palisade-go/palisade/examples/internal/runner"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

const (
	clusterName = "example"
	lockKey     = "report"
)

// runNode opens a node and executes commands until ctx is done or the input ends.
func runNode(ctx context.Context, id coordinator.NodeID, dir string, addrs []string) error {
	ctx, commands := runner.Commands(ctx)
	peers := map[coordinator.NodeID]string{}
	for i, addr := range addrs {
		peers[coordinator.NodeID(i+1)] = addr
	}
	certDir := filepath.Join(dir, "certs")
	if _, err := certs.Ensure(certDir, certs.Request{Cluster: clusterName, Members: []uint64{uint64(id)}}); err != nil {
		return err
	}
	node, err := member.Open(ctx, member.Config{
		Dir:     filepath.Join(dir, fmt.Sprintf("node-%d", id)),
		Cluster: clusterName,
		NodeID:  id,
		Peers:   peers,
		TLS:     certs.Files(certDir, transport.Identity{Node: uint64(id)}),
		// These are shorter than the defaults to speed up the demo.
		ElectionTimeout: 500 * time.Millisecond,
		TTL:             4 * time.Second,
		Logger:          slog.New(slog.DiscardHandler), // keeps the demo's output short; by default, warnings are logged
	})
	if err != nil {
		return err
	}
	// Close gives up any lease that is still held. That is safe here because it runs
	// between commands. See examples/kubernetes for draining work with Shutdown.
	defer node.Close()
	if err := node.WaitReady(ctx); err != nil {
		return err
	}
	fmt.Printf("ready (pid %d)\n", os.Getpid())

	w := &worker{node: node, file: filepath.Join(dir, "report.json")}
	for {
		select {
		case <-ctx.Done():
			return nil
		case command := <-commands:
			switch reply, err := w.execute(ctx, command); {
			case errors.Is(err, token.ErrStale):
				fmt.Println("rejected:", err)
			case err != nil:
				fmt.Println("error:", err)
			default:
				fmt.Println(reply)
			}
		}
	}
}

type worker struct {
	node  *coordinator.Coordinator
	file  string
	lease *coordinator.Lease // the most recent lease, which may have ended
}

func (w *worker) execute(ctx context.Context, command string) (reply string, err error) {
	verb, text, _ := strings.Cut(command, " ")
	if w.lease == nil && (verb == "write" || verb == "release") {
		return "", errors.New("acquire the lock first")
	}
	switch verb {
	case "acquire":
		if w.lease != nil && w.lease.Held() {
			return "", errors.New("lock already held")
		}
		// Acquire keeps waiting while the cluster is unavailable.
		if w.lease, err = w.node.Acquire(ctx, lockKey); err != nil {
			return "", err
		}
		return "acquired with token " + w.lease.Token().String(), nil
	case "write":
		// Checking w.lease.Held here would not make the write safe, because the
		// process can be paused right after the check. Only the token check does.
		return "wrote", document.Write(w.file, document.Document{Token: w.lease.Token(), Text: text})
	case "read":
		doc, err := document.Read(w.file)
		return fmt.Sprintf("read %q", doc.Text), err
	case "release":
		return "released", w.lease.Release(ctx)
	default:
		return "", errors.New("usage: acquire | write TEXT | read | release")
	}
}
