package httpfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/palisade-go/palisade/token"
)

// Store holds the fence of each resource, which is the highest token that the guard has accepted
// for it. [DiskStore] and [MemoryStore] implement it.
//
// A Store must be safe for concurrent use and must serve only one [Guard]. The
// Guard serializes the calls for each resource, except for the Load made by
// [Guard.Highest].
type Store interface {
	// Load returns the fence of resource, or zero if it has none. A durable store must not return
	// a fence that a crash could still undo, because the guard runs a request with that token
	// without calling Save.
	Load(ctx context.Context, resource string) (token.Token, error)
	// Save sets the fence of resource. Only [Guard.ResetFence] lowers one. A durable store must
	// persist the fence before returning nil. After an error, the resource has either its old
	// fence or the new one.
	Save(ctx context.Context, resource string, fence token.Token) error
}

// ErrFull reports that a [MemoryStore] has reached MaxResources.
var ErrFull = errors.New("httpfence: store full")

// DefaultMemoryMaxResources is the default for [MemoryStore.MaxResources].
const DefaultMemoryMaxResources = 10_000

// MemoryStore is an in-memory [Store]. A restart loses all fences, so use it only in tests or for
// resources that are also in memory. The zero value is ready to use and must not be copied after
// first use.
type MemoryStore struct {
	// MaxResources limits the number of resources. Fences are never evicted, so
	// further resources fail with ErrFull. The default is 10,000.
	MaxResources int

	mu     sync.Mutex
	fences map[string]token.Token
}

// Load implements [Store]. It never fails.
func (m *MemoryStore) Load(_ context.Context, resource string) (token.Token, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.fences[resource], nil
}

// Save implements [Store]. Its only error is [ErrFull], which changes nothing.
func (m *MemoryStore) Save(_ context.Context, resource string, fence token.Token) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	limit := cmp.Or(m.MaxResources, DefaultMemoryMaxResources)
	if _, known := m.fences[resource]; !known && len(m.fences) >= limit {
		return fmt.Errorf("%w: MemoryStore.MaxResources is %d", ErrFull, limit)
	}
	if m.fences == nil {
		m.fences = make(map[string]token.Token)
	}
	m.fences[resource] = fence
	return nil
}
