package storetest

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

// Lists is an unguarded HTTP service that appends entries to lists. The entry is
// sent in a header, so that retries with different entries have the same
// fingerprint. The zero value is ready to use.
type Lists struct {
	mu    sync.Mutex
	lists map[string][]string
	// checked is the callback of the current ReadEntries call.
	checked atomic.Pointer[func()]
}

const (
	entryHeader  = "Test-Entry"
	strictHeader = "Test-Strict"
)

func resourceOf(r *http.Request) (string, error) { return r.URL.Query().Get("list"), nil }

// ServeHTTP appends the entry, then fails if the entry starts with "fail". A GET
// request returns the list instead.
func (l *Lists) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	resource, _ := resourceOf(r)
	if r.Header.Get(httpfence.SharedHeader) != "" {
		(*l.checked.Load())()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.Method == http.MethodGet {
		_ = json.NewEncoder(w).Encode(l.lists[resource])
		return
	}
	entry, err := url.QueryUnescape(r.Header.Get(entryHeader))
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	if l.lists == nil {
		l.lists = make(map[string][]string)
	}
	l.lists[resource] = append(l.lists[resource], entry)
	if strings.HasPrefix(entry, "fail") {
		http.Error(w, "injected failure", http.StatusInternalServerError)
		return
	}
	fmt.Fprint(w, len(l.lists[resource]))
}

// GuardedLists implements fencetest.Guard as an HTTP client of a guarded Lists.
type GuardedLists struct {
	lists  *Lists
	guard  *httpfence.Guard
	server *httptest.Server
	client http.RoundTripper
}

// Serve serves service behind a guard until Stop is called or the test ends.
func Serve(t *testing.T, store httpfence.Store, service *Lists) *GuardedLists {
	t.Helper()
	guard, err := httpfence.New(store, httpfence.Config{
		Resource: resourceOf, MaxWaiters: 1000, MaxRequests: 1000,
		Verify: func(context.Context, token.Write) error { return nil }, // the suite uses the highest token
	})
	require.NoError(t, err)
	normal := guard.Wrap(service)
	strict := guard.WrapStrict(service)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(strictHeader) != "" {
			strict.ServeHTTP(w, r)
			return
		}
		normal.ServeHTTP(w, r)
	}))
	t.Cleanup(server.Close)
	return &GuardedLists{lists: service, guard: guard, server: server, client: server.Client().Transport}
}

// Stop closes the server and returns the service.
func (g *GuardedLists) Stop() *Lists {
	g.server.Close()
	return g.lists
}

// staticLease is a lease that never ends.
type staticLease token.Token

func (l staticLease) Token() token.Token     { return token.Token(l) }
func (staticLease) Err() error               { return nil }
func (staticLease) Context() context.Context { return context.Background() }

func (g *GuardedLists) request(ctx context.Context, method string, w token.Write) (*http.Request, error) {
	return http.NewRequestWithContext(ctx, method, g.server.URL+"/?list="+url.QueryEscape(w.Resource), nil)
}

// Append implements fencetest.Guard.
func (g *GuardedLists) Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return g.append(ctx, w, entry, nil)
}

// AppendStrict implements fencetest.Guard.
func (g *GuardedLists) AppendStrict(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	return g.append(ctx, w, entry, http.Header{strictHeader: {"1"}})
}

func (g *GuardedLists) append(ctx context.Context, w token.Write, entry string, header http.Header) (token.Receipt, error) {
	if w.IdempotencyKey != "" {
		ctx = httpfence.WithIdempotencyKey(ctx, w.IdempotencyKey)
	}
	req, err := g.request(ctx, http.MethodPost, w)
	if err != nil {
		return token.Receipt{}, err
	}
	for name, values := range header {
		req.Header[name] = values
	}
	req.Header.Set(entryHeader, url.QueryEscape(entry))
	return g.send(req, w, false)
}

func (g *GuardedLists) send(req *http.Request, w token.Write, shared bool) (token.Receipt, error) {
	client := http.Client{Transport: &httpfence.Transport{Base: g.client, Lease: staticLease(w.Token), Shared: shared}}
	resp, err := client.Do(req)
	if err != nil {
		return token.Receipt{}, err
	}
	defer resp.Body.Close()
	if err := httpfence.Error(resp); err != nil {
		return token.Receipt{}, err
	}
	receipt, err := httpfence.ReceiptOf(resp)
	if err != nil {
		return token.Receipt{}, err
	}
	receipt.Value, err = io.ReadAll(resp.Body)
	if err != nil {
		return token.Receipt{}, err
	}
	if resp.StatusCode != http.StatusOK {
		return token.Receipt{}, fmt.Errorf("%s: %s", resp.Status, bytes.TrimSpace(receipt.Value))
	}
	return receipt, nil
}

// Accept implements fencetest.Guard with a GET request.
func (g *GuardedLists) Accept(ctx context.Context, w token.Write) error {
	req, err := g.request(ctx, http.MethodGet, w)
	if err != nil {
		return err
	}
	if w.IdempotencyKey != "" {
		req.Header.Set(httpfence.IdempotencyKeyHeader, strconv.Quote(string(w.IdempotencyKey)))
	}
	_, err = g.send(req, w, false)
	return err
}

// ReadEntries implements fencetest.Guard.
func (g *GuardedLists) ReadEntries(ctx context.Context, resource string, t token.Token, checked func()) (list []string, err error) {
	w := token.Write{Resource: resource, Token: t}
	req, err := g.request(ctx, http.MethodGet, w)
	if err != nil {
		return nil, err
	}
	g.lists.checked.Store(&checked)
	receipt, err := g.send(req, w, true)
	if err != nil {
		return nil, err
	}
	err = json.Unmarshal(receipt.Value, &list)
	return list, err
}

// Highest implements fencetest.Guard.
func (g *GuardedLists) Highest(ctx context.Context, resource string) (token.Token, error) {
	return g.guard.Highest(ctx, resource)
}

// Entries implements fencetest.Guard.
func (g *GuardedLists) Entries(_ context.Context, resource string) ([]string, error) {
	g.lists.mu.Lock()
	defer g.lists.mu.Unlock()
	return slices.Clone(g.lists.lists[resource]), nil
}
