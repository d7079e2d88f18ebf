package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/gofrs/flock"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/examples/internal/runner"
	"github.com/palisade-go/palisade/token"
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
	if err := ensureCerts(certDir, peers); err != nil {
		return err
	}
	node, err := coordinator.Open(ctx, coordinator.Config{
		Dir:     filepath.Join(dir, fmt.Sprintf("node-%d", id)),
		Cluster: clusterName,
		NodeID:  id,
		Peers:   peers,
		TLS:     tlsFiles(certDir, id),
		// These are shorter than the defaults to speed up the demo.
		ElectionTimeout: 500 * time.Millisecond,
		TTL:             4 * time.Second,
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
		if err := w.acquire(ctx); err != nil {
			return "", err
		}
		return "acquired with token " + w.lease.Token().String(), nil
	case "write":
		// Checking w.lease.Held here would not make the write safe, because the
		// process can be paused right after the check. Only the token check does.
		return "wrote", writeDocument(w.file, document{w.lease.Token(), text})
	case "read":
		doc, err := readDocument(w.file)
		return fmt.Sprintf("read %q", doc.Text), err
	case "release":
		return "released", w.lease.Release(ctx)
	default:
		return "", errors.New("usage: acquire | write TEXT | read | release")
	}
}

// acquire waits for the lock, retrying while the cluster is unavailable.
func (w *worker) acquire(ctx context.Context) error {
	if w.lease != nil && w.lease.Held() {
		return errors.New("lock already held")
	}
	for ctx.Err() == nil {
		lease, err := w.node.Acquire(ctx, lockKey)
		if err == nil {
			w.lease = lease
		}
		if !errors.Is(err, coordinator.ErrUnavailable) {
			return err
		}
		fmt.Println("retrying:", err)
		time.Sleep(time.Second)
	}
	return ctx.Err()
}

// document is the protected resource. It stores the token of the last write next
// to the data, so that both change atomically.
type document struct {
	Token token.Token
	Text  string
}

func readDocument(file string) (doc document, err error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return doc, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &doc)
	}
	return doc, err
}

// writeDocument replaces the file, or returns token.ErrStale if the file has a
// higher token. To survive power loss, it would also need to sync the file and its
// directory.
func writeDocument(file string, doc document) error {
	// The file lock makes the check and the write atomic across processes.
	lock := flock.New(file + ".lock")
	if err := lock.Lock(); err != nil {
		return err
	}
	defer lock.Close()

	current, err := readDocument(file)
	if err != nil {
		return err
	}
	write := token.Write{Resource: filepath.Base(file), Token: doc.Token}
	if err := write.CheckFence(current.Token); err != nil {
		return err
	}
	data, err := json.Marshal(doc)
	if err != nil {
		return err
	}
	if err := os.WriteFile(file+".tmp", data, 0o600); err != nil {
		return err
	}
	return os.Rename(file+".tmp", file)
}
