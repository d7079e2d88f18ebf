package httpfence

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"

	"github.com/palisade-go/palisade/token"
)

// ErrFull says that a Memory has as many resources as it may have. Nothing was
// changed.
var ErrFull = errors.New("httpfence: the store is full")

// Defaults of MemoryConfig.
const (
	DefaultMemoryMaxResources       = 10_000
	DefaultMemoryMaxIdempotencyKeys = 64
	DefaultMemoryMaxResponseBytes   = 64 << 20
)

// MemoryConfig bounds a Memory. Zero fields mean the defaults.
type MemoryConfig struct {
	// MaxResources is how many resources may have a fence. A fence is never
	// forgotten, so one more is refused with ErrFull. Default: 10,000.
	MaxResources int
	// MaxIdempotencyKeys is how many operations are remembered for each resource; the
	// oldest is forgotten first. Default: 64.
	MaxIdempotencyKeys int
	// MaxResponseBytes is how many bytes all answers together may take. Of one that
	// would take more only the status is kept. Default: 64 MiB.
	MaxResponseBytes int64
}

// MemoryStore is a Store that ends with the process. Use it where the resources end
// with the process too, and in tests: after a restart it would let every paused
// writer in. It may be used concurrently.
type MemoryStore struct {
	cfg MemoryConfig

	mu        sync.Mutex
	resources map[string]*remembered
	counts    Counts
}

// Counts is what a Memory holds.
type Counts struct {
	Resources       int   // with a fence; it only rises
	IdempotencyKeys int   // of all resources
	ResponseBytes   int64 // of all answers
}

// remembered is what is kept of one resource.
type remembered struct {
	highest token.Token
	records map[token.IdempotencyKey]*Record
	order   []token.IdempotencyKey // of records, in the order of their beginning
}

// NewMemoryStore returns a store that knows nothing yet. The error is
// token.ErrInvalid, once for each field that is below 0.
func NewMemoryStore(cfg MemoryConfig) (*MemoryStore, error) {
	var problems []error
	if cfg.MaxResources < 0 {
		problems = append(problems, fmt.Errorf("%w: MemoryConfig.ResourcesMax is %d", token.ErrInvalid, cfg.MaxResources))
	}
	if cfg.MaxIdempotencyKeys < 0 {
		problems = append(problems, fmt.Errorf("%w: MemoryConfig.OperationsMax is %d", token.ErrInvalid, cfg.MaxIdempotencyKeys))
	}
	if cfg.MaxResponseBytes < 0 {
		problems = append(problems, fmt.Errorf("%w: MemoryConfig.AnswerBytesMax is %d", token.ErrInvalid, cfg.MaxResponseBytes))
	}
	if problems != nil {
		return nil, errors.Join(problems...)
	}
	def(&cfg.MaxResources, DefaultMemoryMaxResources)
	def(&cfg.MaxIdempotencyKeys, DefaultMemoryMaxIdempotencyKeys)
	def(&cfg.MaxResponseBytes, DefaultMemoryMaxResponseBytes)
	return &MemoryStore{cfg: cfg, resources: make(map[string]*remembered)}, nil
}

// Counts returns how much the store holds now.
func (m *MemoryStore) Counts() Counts {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.counts
}

// Load implements Store. It does not block.
func (m *MemoryStore) Load(_ context.Context, resource string, operation token.IdempotencyKey) (ResourceState, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.resources[resource]
	if r == nil {
		return ResourceState{}, nil
	}
	kept := ResourceState{Highest: r.highest}
	if known := r.records[operation]; known != nil {
		kept.Record = known.clone()
	}
	return kept, nil
}

// Save implements Store. It does not block. The error is ErrFull.
func (m *MemoryStore) Save(_ context.Context, resource string, change Change) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	r := m.resources[resource]
	if r == nil {
		if change.Highest == 0 && change.Record == nil {
			return nil // what is not known is forgotten
		}
		if len(m.resources) >= m.cfg.MaxResources {
			return fmt.Errorf("%w: %d resources", ErrFull, m.cfg.MaxResources)
		}
		r = &remembered{records: make(map[token.IdempotencyKey]*Record)}
		m.resources[resource] = r
		m.counts.Resources++
	}
	r.highest = max(r.highest, change.Highest)
	switch {
	case change.IdempotencyKey == "":
	case change.Record == nil:
		m.forgetLocked(r, change.IdempotencyKey)
	default:
		m.keepLocked(r, change.IdempotencyKey, change.Record.clone())
	}
	return nil
}

// keepLocked replaces the record of an operation. A new one goes to the end of
// the order, and the oldest goes if there are too many.
func (m *MemoryStore) keepLocked(r *remembered, operation token.IdempotencyKey, record *Record) {
	if before := r.records[operation]; before != nil {
		m.counts.ResponseBytes -= before.answerBytes()
	} else {
		r.order = append(r.order, operation)
		m.counts.IdempotencyKeys++
	}
	if m.counts.ResponseBytes+record.answerBytes() > m.cfg.MaxResponseBytes {
		record.Response = &Response{Status: record.Response.Status, Omitted: true}
	}
	m.counts.ResponseBytes += record.answerBytes()
	r.records[operation] = record
	for len(r.order) > m.cfg.MaxIdempotencyKeys {
		m.forgetLocked(r, r.order[0])
	}
}

func (m *MemoryStore) forgetLocked(r *remembered, operation token.IdempotencyKey) {
	known := r.records[operation]
	if known == nil {
		return
	}
	delete(r.records, operation)
	r.order = slices.DeleteFunc(r.order, func(o token.IdempotencyKey) bool { return o == operation })
	m.counts.IdempotencyKeys--
	m.counts.ResponseBytes -= known.answerBytes()
}

func (r *Record) answerBytes() int64 {
	if r.Response == nil {
		return 0
	}
	return r.Response.Bytes()
}

// clone returns a record that shares nothing with r.
func (r *Record) clone() *Record {
	c := *r
	if r.Response != nil {
		a := *r.Response
		a.Header, a.Trailer, a.Body = cloneHeader(a.Header), cloneHeader(a.Trailer), slices.Clone(a.Body)
		c.Response = &a
	}
	return &c
}

// cloneHeader makes no difference between no fields and none set.
func cloneHeader(h http.Header) http.Header {
	if len(h) == 0 {
		return nil
	}
	return h.Clone()
}
