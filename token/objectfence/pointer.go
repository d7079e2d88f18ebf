package objectfence

import (
	"bytes"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/palisade-go/palisade/token"
)

// These constants are part of the stored format.
const (
	pointerFormat = 1
	// maxSwaps is the number of swap IDs kept in a pointer.
	maxSwaps = 32
	// idBytes is the length of a swap ID or version ID.
	idBytes = 16
)

// MaxPointerBytes is the maximum size of a pointer. It fits
// [IdempotencyKeysLimit] receipts with the longest keys and values.
const MaxPointerBytes = 512 << 10

// pointer is the only mutable object of a resource.
type pointer struct {
	Format   int    `json:"format"`
	Resource string `json:"resource"`
	// Token is the fence. Only ResetFence lowers it.
	Token token.Token `json:"token"`
	// Version is nil until the first write.
	Version *version `json:"version,omitempty"`
	// Operations holds the newest receipts, oldest first.
	Operations []operation `json:"operations,omitempty"`
	// Swaps holds the IDs of recent swaps, oldest first. After a lost response, a writer
	// looks for its ID here.
	//
	// The IDs also make every swap change the pointer's bytes. Many stores derive the
	// ETag from the content. Without the IDs, the swap of DeleteUnreferenced would keep
	// the ETag, and a writer whose version it deletes could still commit.
	Swaps []string `json:"moves"`
}

// version identifies an immutable content object.
type version struct {
	Name   Name   `json:"name"`
	Bytes  int64  `json:"bytes"`
	SHA256 string `json:"sha256"`
}

// operation is a stored receipt.
type operation struct {
	ID    token.IdempotencyKey `json:"id"`
	Token token.Token          `json:"token"`
	Value []byte               `json:"value,omitempty"`
}

// replay returns the receipt for a retry of o.
func (o operation) replay() token.Receipt {
	return token.Receipt{Token: o.Token, Value: cloneValue(o.Value), Replayed: true}
}

func (p pointer) find(id token.IdempotencyKey) *operation {
	for i := range p.Operations {
		if p.Operations[i].ID == id {
			return &p.Operations[i]
		}
	}
	return nil
}

// newest returns the newest receipt, or the zero operation if there is none.
func (p pointer) newest() operation {
	if len(p.Operations) == 0 {
		return operation{}
	}
	return p.Operations[len(p.Operations)-1]
}

// lastSwap returns the ID of the newest swap, or "" if there is none.
func (p pointer) lastSwap() string {
	if len(p.Swaps) == 0 {
		return ""
	}
	return p.Swaps[len(p.Swaps)-1]
}

func (p pointer) hasSwap(id string) bool { return slices.Contains(p.Swaps, id) }

// hasSwapsSince reports whether p still lists every swap after last.
func (p pointer) hasSwapsSince(last string) bool {
	if last == "" {
		return len(p.Swaps) < maxSwaps
	}
	return p.hasSwap(last)
}

// withSwap returns a copy of p with id as its newest swap.
func (p pointer) withSwap(id string) pointer {
	p.Swaps = append(slices.Clone(p.Swaps), id)
	if tooMany := len(p.Swaps) - maxSwaps; tooMany > 0 {
		p.Swaps = p.Swaps[tooMany:]
	}
	return p
}

// encode returns the canonical encoding of p.
func (p pointer) encode() ([]byte, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", "  ")
	if err := encoder.Encode(p); err != nil {
		return nil, fmt.Errorf("objectfence: pointer of %.64q: %w", p.Resource, err)
	}
	if text.Len() > MaxPointerBytes {
		return nil, fmt.Errorf("%w: pointer of %d bytes exceeds the limit of %d", ErrTooLarge, text.Len(), MaxPointerBytes)
	}
	return text.Bytes(), nil
}

// decodePointer accepts only the canonical encoding of a valid pointer for
// resource.
func decodePointer(data []byte, resource string) (pointer, error) {
	corrupt := func(format string, args ...any) (pointer, error) {
		return pointer{}, fmt.Errorf("%w: pointer of %.64q: %s", ErrCorrupt, resource, fmt.Sprintf(format, args...))
	}
	if len(data) > MaxPointerBytes {
		return corrupt("%d bytes", len(data))
	}
	var head struct {
		Format int `json:"format"`
	}
	if err := json.Unmarshal(data, &head); err != nil {
		return corrupt("%v", err)
	}
	if head.Format != pointerFormat {
		return pointer{}, fmt.Errorf("%w: pointer of %.64q has format %d, want %d",
			ErrFormat, resource, head.Format, pointerFormat)
	}
	var p pointer
	if err := json.Unmarshal(data, &p); err != nil {
		return corrupt("%v", err)
	}
	if p.Resource != resource {
		return corrupt("belongs to %.64q", p.Resource)
	}
	if err := p.check(); err != nil {
		return corrupt("%v", err)
	}
	// Re-encoding detects unknown fields, duplicate fields and other variations.
	if again, err := p.encode(); err != nil || !bytes.Equal(again, data) {
		return corrupt("non-canonical encoding")
	}
	return p, nil
}

func (p pointer) check() error {
	if !p.Token.Valid() {
		return fmt.Errorf("invalid token %s", p.Token)
	}
	if v := p.Version; v != nil {
		if v.Name.Validate() != nil || !isHex(v.SHA256, sha256.Size) || v.Bytes < 0 {
			return fmt.Errorf("invalid version %.80q of %d bytes", string(v.Name), v.Bytes)
		}
	}
	if len(p.Operations) > IdempotencyKeysLimit {
		return fmt.Errorf("%d operations", len(p.Operations))
	}
	for i, o := range p.Operations {
		w := token.Write{Resource: p.Resource, Token: o.Token, IdempotencyKey: o.ID}
		duplicate := p.find(o.ID) != &p.Operations[i]
		if w.Validate() != nil || o.ID == "" || o.Token > p.Token || len(o.Value) > MaxValueBytes || duplicate {
			return fmt.Errorf("invalid operation at index %d", i)
		}
	}
	if len(p.Swaps) == 0 || len(p.Swaps) > maxSwaps {
		return fmt.Errorf("%d swap IDs", len(p.Swaps))
	}
	for _, id := range p.Swaps {
		if !isHex(id, idBytes) {
			return fmt.Errorf("invalid swap ID %.64q", id)
		}
	}
	return nil
}

func isHex(s string, bytes int) bool {
	decoded, err := hex.DecodeString(s)
	return err == nil && len(decoded) == bytes && hex.EncodeToString(decoded) == s
}

// hashName maps a resource name or idempotency key to a valid object name of fixed length.
func hashName(text string) string {
	sum := sha256.Sum256([]byte(text))
	return hex.EncodeToString(sum[:])
}

// PointerName returns the name of the resource's pointer object.
func PointerName(resource string) Name {
	return Name(hashName(resource) + ".pointer")
}

// VersionPrefix returns the prefix shared by the names of the resource's versions
// and by no other object.
func VersionPrefix(resource string) Name {
	return Name(hashName(resource) + ".version.")
}

// versionName returns the name of a version object. The random id distinguishes
// writers with the same token. Without it, deleting one writer's unused version
// could delete the version that another writer committed.
func versionName(w token.Write, id string) Name {
	return VersionPrefix(w.Resource) + Name(fmt.Sprintf("%016x.%s", uint64(w.Token), id))
}

func newID() string {
	id := make([]byte, idBytes)
	_, _ = rand.Read(id) // never fails
	return hex.EncodeToString(id)
}
