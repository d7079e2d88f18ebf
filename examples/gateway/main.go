// Command gateway puts a fencing reverse proxy in front of an HTTP service that
// does not check tokens. It demonstrates a rejected stale write and a deduplicated
// retry, before and after a restart of the proxy, and a rejected forged token.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/httpfence/diskstore"
)

func main() {
	if err := run(context.Background(), os.Stdout); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, out io.Writer) error {
	dir, err := os.MkdirTemp("", "palisade-gateway-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	service := httptest.NewServer(&documentService{})
	defer service.Close()

	// Without Peers, Open starts a single-node cluster.
	node, err := member.Open(ctx, member.Config{Dir: filepath.Join(dir, "node")})
	if err != nil {
		return err
	}
	defer node.Close()
	previous, err := node.Acquire(ctx, "report")
	if err != nil {
		return err
	}
	if err := previous.Release(ctx); err != nil {
		return err
	}
	lease, err := node.Acquire(ctx, "report")
	if err != nil {
		return err
	}
	defer lease.Release(ctx)

	// Transport adds the token to each request and sends nothing once the lease ends.
	holder := &http.Client{Transport: &httpfence.Transport{Lease: lease}}
	delayed := &http.Client{Transport: fixedTransport{previous.Token()}}
	faulty := &http.Client{Transport: fixedTransport{lease.Token() + 1000}}
	appendCtx := httpfence.WithIdempotencyKey(ctx, "append-1")

	fences := filepath.Join(dir, "fences")
	err = withGateway(node, service.URL, fences, func(base string) {
		doc := base + "/documents/report"
		fmt.Fprintln(out, "gateway started")
		// Reads carry the token too, so the previous holder cannot write between
		// this read and the append that follows it.
		fmt.Fprintln(out, "  read:       ", send(ctx, holder, http.MethodGet, doc, ""))
		fmt.Fprintln(out, "  stale write:", send(ctx, delayed, http.MethodPost, doc, "outdated"))
		fmt.Fprintln(out, "  high token: ", send(ctx, faulty, http.MethodPost, doc, "forged"))
		fmt.Fprintln(out, "  append:     ", send(appendCtx, holder, http.MethodPost, doc, "hello"))
		fmt.Fprintln(out, "  retry:      ", send(appendCtx, holder, http.MethodPost, doc, "hello"))
	})
	if err != nil {
		return err
	}
	return withGateway(node, service.URL, fences, func(base string) {
		doc := base + "/documents/report"
		fmt.Fprintln(out, "gateway restarted")
		fmt.Fprintln(out, "  stale write:", send(ctx, delayed, http.MethodPost, doc, "outdated"))
		fmt.Fprintln(out, "  retry:      ", send(appendCtx, holder, http.MethodPost, doc, "hello"))
		fmt.Fprintln(out, "  read:       ", send(ctx, holder, http.MethodGet, doc, ""))
	})
}

// withGateway runs a gateway for the service at serviceURL until fn returns. The
// gateway stores tokens and responses in dir.
func withGateway(locks *coordinator.Coordinator, serviceURL, dir string, fn func(gatewayURL string)) error {
	target, err := url.Parse(serviceURL)
	if err != nil {
		return err
	}
	store, err := diskstore.Open(dir, diskstore.Config{})
	if err != nil {
		return err
	}
	defer store.Close()
	resource, err := httpfence.ByPath("/documents/") // fence each document separately
	if err != nil {
		return err
	}
	guard, err := httpfence.New(store, httpfence.Config{Resource: resource, Verify: verifyWith(locks)})
	if err != nil {
		return err
	}
	gateway, err := httpfence.NewGateway(guard, httpfence.GatewayConfig{Target: target})
	if err != nil {
		return err
	}
	defer gateway.Close()

	server := httptest.NewServer(gateway) // in production, use an http.Server with a ReadHeaderTimeout
	defer server.Close()
	fn(server.URL)
	return nil
}

// verifyWith returns a function that accepts only the tokens of current requests for a document's
// lock key. A token that was never issued then cannot raise the fence above those of the holders.
// It does not support coordinator.WithCache, with which one lease has many tokens.
func verifyWith(locks *coordinator.Coordinator) func(context.Context, token.Write) error {
	return func(ctx context.Context, w token.Write) error {
		key := strings.TrimPrefix(w.Resource, "/documents/")
		info, err := locks.Inspect(ctx, key)
		if err != nil {
			return err
		}
		// A waiter can receive the key from its own process before the cluster knows of that.
		requests := info.Waiters
		for _, holder := range info.Holders {
			requests = append(requests, holder.Request)
		}
		if !slices.ContainsFunc(requests, func(r coordinator.Request) bool { return r.Token == w.Token }) {
			return fmt.Errorf("%w: no lease on %q has token %s", token.ErrInvalid, key, w.Token)
		}
		return nil
	}
}

// send performs a request and describes the result.
func send(ctx context.Context, client *http.Client, method, target, body string) string {
	req, err := http.NewRequestWithContext(ctx, method, target, strings.NewReader(body))
	if err != nil {
		return err.Error()
	}
	resp, err := client.Do(req)
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	if err := httpfence.Error(resp); errors.Is(err, token.ErrStale) {
		return resp.Status + " (stale token)"
	} else if errors.Is(err, token.ErrInvalid) {
		return resp.Status + " (invalid token)"
	} else if err != nil {
		return err.Error()
	}
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		return err.Error()
	}
	if receipt, err := httpfence.ReceiptOf(resp); err == nil && receipt.Replayed {
		return fmt.Sprintf("%s %q (replayed)", resp.Status, text)
	}
	return fmt.Sprintf("%s %q", resp.Status, text)
}

// fixedTransport sends a given token. It simulates a faulty client, and requests that
// were sent under an earlier lease and then delayed in the network.
type fixedTransport struct{ token token.Token }

func (t fixedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	req.Header.Set(httpfence.TokenHeader, t.token.String())
	return http.DefaultTransport.RoundTrip(req)
}

// documentService is the unmodified backend. POST appends to a document, and every
// response contains the whole document.
type documentService struct {
	mu   sync.Mutex
	text []byte
}

func (s *documentService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, err := io.ReadAll(r.Body)
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if r.Method == http.MethodPost {
		s.text = append(s.text, body...)
	}
	_, _ = w.Write(s.text)
}
