package httpfence

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/palisade-go/palisade/token"
)

// Store holds the fence of each resource, which is the highest token that the guard has accepted
// for it. [DiskStore] and [MemoryStore] implement it.
//
// A Store must be safe for concurrent use and must serve only one [Guard]. The Guard serializes the
// calls for each resource, except for the Load made by [Guard.Highest]. Prune may run at the same
// time as any call.
type Store interface {
	// Load returns the fence of resource. If it has none, Load returns the floor and false. The
	// floor is zero until Prune raises it.
	//
	// A durable store must not return a fence that a crash could still undo, because the guard runs
	// a request with that token without calling Save.
	Load(ctx context.Context, resource string) (fence token.Token, found bool, err error)
	// Save sets the fence of resource. Only [Guard.ResetFence] lowers one. A durable store must
	// persist the fence before returning nil. After an error, the resource has either its old
	// fence or the new one.
	Save(ctx context.Context, resource string, fence token.Token) error
	// Prune deletes each fence whose resource begins with the bytes of prefix, that is at most
	// token.At(cutoff), and that has been neither loaded nor saved after cutoff. It returns the
	// number deleted, even if it fails. Before it deletes a fence, it must raise the floor to at
	// least that fence, as durably as Save would.
	//
	// A store that keeps all fences can return [errors.ErrUnsupported].
	Prune(ctx context.Context, prefix string, cutoff time.Time) (int64, error)
}

// pruneBatchSize is the number of fences that a store examines in one step of Prune.
const pruneBatchSize = 256

// storedFence is a fence and the time of its latest Load or Save.
type storedFence struct {
	token token.Token
	used  time.Time
}

// prunable implements the rule of [Store.Prune]. Safety depends on neither condition, because the
// floor rejects every token that the fence did. They keep the floor from rejecting a held lease.
//
// A leader may write with one token for months, so the guard loads its fence but never saves it. If
// that fence were deleted along with newer ones, the floor would be above the leader's token.
//
// A faulty client may have stored a token that the cluster will not reach for years. That blocks
// one resource. As the floor, it would block every new one.
func (f storedFence) prunable(cutoff time.Time) bool {
	return !f.used.After(cutoff) && f.token <= token.At(cutoff)
}

// ErrFull reports that a [MemoryStore] has reached MaxResources.
var ErrFull = errors.New("httpfence: store full")

// DefaultMemoryMaxResources is the default for [MemoryStore.MaxResources].
const DefaultMemoryMaxResources = 10_000

// MemoryStore is an in-memory [Store]. A restart loses all fences, so use it only in tests or for
// resources that are also in memory. The zero value is ready to use and must not be copied after
// first use.
type MemoryStore struct {
	// MaxResources limits the number of resources. Further resources fail with ErrFull, until
	// Guard.PruneFences makes room. The default is 10,000.
	MaxResources int

	mu     sync.Mutex
	fences map[string]storedFence
	floor  token.Token
}

// Format implements [fmt.Formatter]. It prints only the type, whatever the verb, so that
// m can be printed while it is in use.
func (m *MemoryStore) Format(f fmt.State, _ rune) { _, _ = fmt.Fprint(f, "httpfence.MemoryStore") }

// Load implements [Store]. It never fails.
func (m *MemoryStore) Load(_ context.Context, resource string) (fence token.Token, found bool, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	stored, found := m.fences[resource]
	if !found {
		return m.floor, false, nil
	}
	stored.used = time.Now()
	m.fences[strings.Clone(resource)] = stored // an assignment also replaces the key of the entry
	return stored.token, true, nil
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
		m.fences = make(map[string]storedFence)
	}
	m.fences[strings.Clone(resource)] = storedFence{token: fence, used: time.Now()}
	return nil
}

// Prune implements [Store]. It fails only if ctx is done.
func (m *MemoryStore) Prune(ctx context.Context, prefix string, cutoff time.Time) (deleted int64, err error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	examined := 0
	for resource, stored := range m.fences {
		if err := ctx.Err(); err != nil {
			return deleted, err
		}
		if strings.HasPrefix(resource, prefix) && stored.prunable(cutoff) {
			m.floor = max(m.floor, stored.token)
			delete(m.fences, resource)
			deleted++
		}
		examined++
		if examined%pruneBatchSize == 0 {
			// Let requests run. A map may change between the iterations of a range loop.
			m.mu.Unlock()
			runtime.Gosched()
			m.mu.Lock()
		}
	}
	return deleted, nil
}
