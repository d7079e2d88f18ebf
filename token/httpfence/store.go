package httpfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"

	"github.com/palisade-go/palisade/token"
)

// Store holds the fence and the idempotency records of each resource.
// [MemoryStore] and package diskstore implement it.
//
// A Store must be safe for concurrent use and must serve only one [Guard]. The
// Guard serializes the calls for each resource, except for the Load made by
// [Guard.Highest].
type Store interface {
	// Load returns the fence of resource and, if key is not empty, its record. An
	// unknown resource returns the zero state and no error.
	Load(ctx context.Context, resource string, key token.IdempotencyKey) (ResourceState, error)
	// Save applies change atomically. A durable store must persist it before
	// returning nil. After an error, the change may or may not have been applied.
	// Save must not retain change.Record.
	Save(ctx context.Context, resource string, change Change) error
}

// ResourceState is the result of [Store.Load].
type ResourceState struct {
	// Highest is the highest token accepted, or zero. Only Change.Reset lowers it.
	Highest token.Token
	// Record is the record for the requested key, or nil if there is none.
	Record *Record
}

// Change is an atomic update to one resource.
type Change struct {
	// Highest is the new fence. It is ignored if it is below the current fence,
	// unless Reset is set.
	Highest token.Token
	// Reset lowers the fence to Highest. Only [Guard.ResetFence] sets it.
	Reset bool
	// IdempotencyKey selects the record to replace. If empty, no record changes.
	IdempotencyKey token.IdempotencyKey
	// Record is the new record, or nil to delete it. Adding a record may evict the
	// oldest record of the same resource, but never one of another resource.
	Record *Record
}

// Record tracks one operation. It is saved as pending before the handler runs,
// and again with the response.
type Record struct {
	// Token is the token with which the handler ran.
	Token token.Token
	// Fingerprint detects reuse of the key for a different request.
	Fingerprint Fingerprint
	// Response is the handler's response, or nil while the record is pending.
	Response *Response
}

// Response is an HTTP response stored for replay.
type Response struct {
	Status  int
	Header  http.Header // without hop-by-hop fields and cookies
	Trailer http.Header
	Body    []byte
	// Omitted reports that the response was too large, and only Status is set.
	Omitted bool
}

// Bytes returns the total size of the body and the header and trailer fields.
func (r *Response) Bytes() int64 {
	n := len(r.Body)
	for _, fields := range []http.Header{r.Header, r.Trailer} {
		for name, values := range fields {
			for _, value := range values {
				n += len(name) + len(value)
			}
		}
	}
	return int64(n)
}

// ErrFull reports that a [MemoryStore] has reached MaxResources.
var ErrFull = errors.New("httpfence: store full")

// Default values for [MemoryConfig].
const (
	DefaultMemoryMaxResources       = 10_000
	DefaultMemoryMaxIdempotencyKeys = 64
	DefaultMemoryMaxResponseBytes   = 64 << 20
)

// MemoryConfig limits the size of a [MemoryStore]. Zero fields use their default.
type MemoryConfig struct {
	// MaxResources limits the number of resources. Fences are never evicted, so
	// further resources fail with ErrFull. The default is 10,000.
	MaxResources int
	// MaxIdempotencyKeys limits the records per resource. The oldest is evicted
	// first. The default is 64.
	MaxIdempotencyKeys int
	// MaxResponseBytes limits the total size of stored responses. If a response does
	// not fit, only its status is stored. The default is 64 MiB.
	MaxResponseBytes int64
}

// MemoryStore is an in-memory [Store], safe for concurrent use. A restart loses
// all fences, so use it only in tests or for resources that are also in memory.
type MemoryStore struct {
	cfg MemoryConfig

	mu        sync.Mutex
	resources map[string]*memoryResource
	counts    Counts
}

// Counts describes the size of a [MemoryStore], summed over all resources.
type Counts struct {
	Resources       int
	IdempotencyKeys int
	ResponseBytes   int64
}

type memoryResource struct {
	highest token.Token
	records map[token.IdempotencyKey]*Record
	order   []token.IdempotencyKey // keys of records, oldest first
}

// NewMemoryStore returns an empty store. Negative limits return
// [token.ErrInvalid].
func NewMemoryStore(cfg MemoryConfig) (*MemoryStore, error) {
	var errs []error
	if cfg.MaxResources < 0 {
		errs = append(errs, fmt.Errorf("%w: MemoryConfig.MaxResources is %d", token.ErrInvalid, cfg.MaxResources))
	}
	if cfg.MaxIdempotencyKeys < 0 {
		errs = append(errs, fmt.Errorf("%w: MemoryConfig.MaxIdempotencyKeys is %d", token.ErrInvalid, cfg.MaxIdempotencyKeys))
	}
	if cfg.MaxResponseBytes < 0 {
		errs = append(errs, fmt.Errorf("%w: MemoryConfig.MaxResponseBytes is %d", token.ErrInvalid, cfg.MaxResponseBytes))
	}
	if errs != nil {
		return nil, errors.Join(errs...)
	}
	cfg.MaxResources = cmp.Or(cfg.MaxResources, DefaultMemoryMaxResources)
	cfg.MaxIdempotencyKeys = cmp.Or(cfg.MaxIdempotencyKeys, DefaultMemoryMaxIdempotencyKeys)
	cfg.MaxResponseBytes = cmp.Or(cfg.MaxResponseBytes, DefaultMemoryMaxResponseBytes)
	return &MemoryStore{cfg: cfg, resources: make(map[string]*memoryResource)}, nil
}

// Counts returns the current size of the store.
func (m *MemoryStore) Counts() Counts {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.counts
}

// Load implements [Store]. It never fails.
func (m *MemoryStore) Load(_ context.Context, resource string, key token.IdempotencyKey) (ResourceState, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.resources[resource]
	if r == nil {
		return ResourceState{}, nil
	}
	state := ResourceState{Highest: r.highest}
	if record := r.records[key]; record != nil {
		state.Record = record.clone()
	}
	return state, nil
}

// Save implements [Store]. Its only error is [ErrFull], which changes nothing.
func (m *MemoryStore) Save(_ context.Context, resource string, change Change) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.resources[resource]
	if r == nil {
		if change.Highest == 0 && change.Record == nil {
			return nil // nothing to delete
		}
		if len(m.resources) >= m.cfg.MaxResources {
			return fmt.Errorf("%w: %d resources", ErrFull, m.cfg.MaxResources)
		}
		r = &memoryResource{records: make(map[token.IdempotencyKey]*Record)}
		m.resources[resource] = r
		m.counts.Resources++
	}
	if change.Reset || change.Highest > r.highest {
		r.highest = change.Highest
	}
	switch {
	case change.IdempotencyKey == "":
	case change.Record == nil:
		m.deleteLocked(r, change.IdempotencyKey)
	default:
		m.putLocked(r, change.IdempotencyKey, change.Record.clone())
	}
	return nil
}

// putLocked inserts or replaces a record and evicts the oldest if necessary.
func (m *MemoryStore) putLocked(r *memoryResource, key token.IdempotencyKey, record *Record) {
	if before := r.records[key]; before != nil {
		m.counts.ResponseBytes -= before.responseBytes()
	} else {
		r.order = append(r.order, key)
		m.counts.IdempotencyKeys++
	}
	if m.counts.ResponseBytes+record.responseBytes() > m.cfg.MaxResponseBytes {
		record.Response = &Response{Status: record.Response.Status, Omitted: true}
	}
	m.counts.ResponseBytes += record.responseBytes()
	r.records[key] = record
	for len(r.order) > m.cfg.MaxIdempotencyKeys {
		m.deleteLocked(r, r.order[0])
	}
}

func (m *MemoryStore) deleteLocked(r *memoryResource, key token.IdempotencyKey) {
	record := r.records[key]
	if record == nil {
		return
	}
	delete(r.records, key)
	r.order = slices.DeleteFunc(r.order, func(o token.IdempotencyKey) bool { return o == key })
	m.counts.IdempotencyKeys--
	m.counts.ResponseBytes -= record.responseBytes()
}

func (r *Record) responseBytes() int64 {
	if r.Response == nil {
		return 0
	}
	return r.Response.Bytes()
}

// clone returns a deep copy of r.
func (r *Record) clone() *Record {
	c := *r
	if r.Response != nil {
		a := *r.Response
		a.Header = cloneHeader(a.Header)
		a.Trailer = cloneHeader(a.Trailer)
		a.Body = slices.Clone(a.Body)
		c.Response = &a
	}
	return &c
}

// cloneHeader copies h, normalizing an empty header to nil.
func cloneHeader(h http.Header) http.Header {
	if len(h) == 0 {
		return nil
	}
	return h.Clone()
}
