package httpfence_test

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
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/osutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/fencetest"
	"github.com/palisade-go/palisade/token/httpfence"
)

func TestGuard_Conformance(t *testing.T) {
	opts := fencetest.Options{NoIdempotencyKeys: true, KeepsFenceOfFailedWrite: true, Steps: fencetest.MinSteps}
	opts.Prune = func(t *testing.T, g fencetest.Guard) {
		const minAge = time.Millisecond
		time.Sleep(minAge)
		_, err := g.(*guardedLists).guard.PruneFences(t.Context(), "", minAge)
		require.NoError(t, err)
	}
	t.Run("memory", func(t *testing.T) {
		fencetest.Run(t, opts, func(t *testing.T) fencetest.Guard {
			return serveLists(t, &httpfence.MemoryStore{}, &listService{})
		})
	})
	t.Run("disk", func(t *testing.T) {
		var dir string // of the present subtest
		open := func(t *testing.T, service *listService) fencetest.Guard {
			store, err := httpfence.OpenDiskStore(dir)
			require.NoError(t, err)
			t.Cleanup(func() { require.NoError(t, store.Close()) })
			return serveLists(t, store, service)
		}
		opts.Reopen = func(t *testing.T, g fencetest.Guard) fencetest.Guard {
			old := g.(*guardedLists)
			old.server.Close()
			require.NoError(t, old.store.(io.Closer).Close())
			return open(t, old.lists)
		}
		fencetest.Run(t, opts, func(t *testing.T) fencetest.Guard {
			dir = t.TempDir()
			t.Cleanup(osutil.DisableSync(dir)) // for speed; the suite has no power losses
			return open(t, &listService{})
		})
	})
}

// listService is an unguarded HTTP service that appends entries to lists. The zero value is ready
// to use.
type listService struct {
	mu    sync.Mutex
	lists map[string][]string
	// checked is the callback of the current ReadEntries call.
	checked atomic.Pointer[func()]
}

const entryHeader = "Test-Entry"

func resourceOf(r *http.Request) (string, error) { return r.URL.Query().Get("list"), nil }

// ServeHTTP appends the entry, then fails if the entry starts with "fail". A GET
// request returns the list instead.
func (l *listService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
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

// guardedLists implements fencetest.Guard as an HTTP client of a guarded listService.
type guardedLists struct {
	lists  *listService
	store  httpfence.Store
	guard  *httpfence.Guard
	server *httptest.Server
	client http.RoundTripper
}

// serveLists serves service behind a guard until the test ends.
func serveLists(t *testing.T, store httpfence.Store, service *listService) *guardedLists {
	t.Helper()
	guard, err := httpfence.New(store, httpfence.Config{
		Resource: resourceOf, MaxWaiters: 1000, MaxRequests: 1000,
	})
	require.NoError(t, err)
	server := httptest.NewServer(guard.Wrap(service))
	t.Cleanup(server.Close)
	return &guardedLists{lists: service, store: store, guard: guard, server: server, client: server.Client().Transport}
}

// staticLease is a lease that never ends.
type staticLease token.Token

func (l staticLease) Token() token.Token     { return token.Token(l) }
func (staticLease) Err() error               { return nil }
func (staticLease) Context() context.Context { return context.Background() }

func (g *guardedLists) request(ctx context.Context, method string, w token.Write) (*http.Request, error) {
	return http.NewRequestWithContext(ctx, method, g.server.URL+"/?list="+url.QueryEscape(w.Resource), nil)
}

// Append implements fencetest.Guard.
func (g *guardedLists) Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	req, err := g.request(ctx, http.MethodPost, w)
	if err != nil {
		return token.Receipt{}, err
	}
	req.Header.Set(entryHeader, url.QueryEscape(entry))
	return g.send(req, w, false)
}

func (g *guardedLists) send(req *http.Request, w token.Write, shared bool) (token.Receipt, error) {
	client := http.Client{Transport: &httpfence.Transport{Base: g.client, Lease: staticLease(w.Token), Shared: shared}}
	resp, err := client.Do(req)
	if err != nil {
		return token.Receipt{}, err
	}
	defer resp.Body.Close()
	if err := httpfence.Error(resp); err != nil {
		return token.Receipt{}, err
	}
	var receipt token.Receipt
	receipt.Token, err = httpfence.TokenOf(resp)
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
func (g *guardedLists) Accept(ctx context.Context, w token.Write) error {
	req, err := g.request(ctx, http.MethodGet, w)
	if err != nil {
		return err
	}
	_, err = g.send(req, w, false)
	return err
}

// ReadEntries implements fencetest.Guard.
func (g *guardedLists) ReadEntries(ctx context.Context, resource string, t token.Token, checked func()) (list []string, err error) {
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
func (g *guardedLists) Highest(ctx context.Context, resource string) (token.Token, error) {
	return g.guard.Highest(ctx, resource)
}

// Entries implements fencetest.Guard.
func (g *guardedLists) Entries(_ context.Context, resource string) ([]string, error) {
	g.lists.mu.Lock()
	defer g.lists.mu.Unlock()
	return slices.Clone(g.lists.lists[resource]), nil
}
