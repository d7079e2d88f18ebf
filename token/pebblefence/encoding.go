package pebblefence

import (
	"bytes"
	"fmt"

	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/internal/fencetable"
)

// These values define the stored format and must not change.
const (
	formatMagic   = "PALFENCE"
	formatVersion = 1
	guardBytes    = 16
	// kindGuard is the kind of the key that holds the newest Guard's ID.
	kindGuard = fencetable.KindCaller
)

// keyspace is the range of keys that a guard reserves.
type keyspace struct {
	prefix []byte
	// end is the exclusive upper bound of the prefix, or nil if it has none.
	end []byte
}

func newKeyspace(prefix []byte) keyspace {
	return keyspace{prefix: bytes.Clone(prefix), end: pebbleutil.PrefixEnd(prefix)}
}

func (k keyspace) contains(key []byte) bool { return bytes.HasPrefix(key, k.prefix) }

// overlaps reports whether [start, end) can contain a key with the prefix.
func (k keyspace) overlaps(start, end []byte) bool {
	return (k.end == nil || bytes.Compare(start, k.end) < 0) && bytes.Compare(end, k.prefix) > 0
}

// checkRecord returns ErrCorrupt if a guard cannot have written r together with f. The token of
// r may be above the fence, after a ResetFence.
func checkRecord(r fencetable.Record, f fencetable.Fence) error {
	switch {
	case len(r.Value) > MaxValueBytes:
		return fmt.Errorf("%w: value has %d bytes", ErrCorrupt, len(r.Value))
	case r.Seq < f.First || r.Seq >= f.Next:
		return fmt.Errorf("%w: sequence number %d outside [%d, %d)", ErrCorrupt, r.Seq, f.First, f.Next)
	}
	return nil
}

// replayedReceipt returns the receipt that r stores.
func replayedReceipt(r fencetable.Record) token.Receipt {
	return token.Receipt{Token: r.Token, Value: cloneValue(r.Value), Replayed: true}
}

// cloneValue copies value and maps empty to nil, so that original and replayed
// receipts have equal values.
func cloneValue(value []byte) []byte {
	return append([]byte(nil), value...)
}
