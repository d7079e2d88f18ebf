package protocol

import (
	"crypto/sha256"
	"encoding/binary"
	"strconv"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// A Query describes a read. At most one of its operations is set. With none, it reads only
// Result.Index, which every operation returns.
type Query struct {
	// Linearizable makes the read reflect every entry committed before it
	// began. It requires a quorum.
	Linearizable bool `cbor:"1,keyasint,omitzero"`
	// MinIndex makes the read linearizable if the replica is behind this index.
	MinIndex statemachine.Index `cbor:"2,keyasint,omitzero"`

	Key        *KeyQuery        `cbor:"3,keyasint,omitzero"`
	Request    *RequestQuery    `cbor:"4,keyasint,omitzero"`
	Token      *TokenQuery      `cbor:"5,keyasint,omitzero"`
	List       *ListQuery       `cbor:"6,keyasint,omitzero"`
	WaitQueues *WaitQueuesQuery `cbor:"7,keyasint,omitzero"`
	Policy     *PolicyQuery     `cbor:"8,keyasint,omitzero"`
}

// A KeyQuery reads the holders and waiters of a key. It sets Result.Found and Result.Key.
type KeyQuery struct {
	Key string `cbor:"1,keyasint,omitzero"`
	// MaxWaiters limits the length of Key.Queue in the result, as does
	// statemachine.MaxListedWaiters.
	MaxWaiters int `cbor:"2,keyasint,omitzero"`
	// Unchanged, if set, makes the read wait for as long as the key has this Key.Digest. The
	// result may still have that digest, for example if the change was undone meanwhile.
	Unchanged uint64 `cbor:"3,keyasint,omitzero"`
}

// A RequestQuery finds the request for a key that a session has made with a request ID. It sets
// Result.Found and Result.Position.
type RequestQuery struct {
	Key       string                 `cbor:"1,keyasint,omitzero"`
	Session   statemachine.SessionID `cbor:"2,keyasint,omitzero"`
	RequestID string                 `cbor:"3,keyasint,omitzero"`
}

// A TokenQuery finds the request or delay of a key that has a token. It sets Result.Found,
// Result.Delayed and Result.Detached.
type TokenQuery struct {
	Key   string      `cbor:"1,keyasint,omitzero"`
	Token token.Token `cbor:"2,keyasint,omitzero"`
}

// A ListQuery reads a page of the keys in use that have the prefix and are greater than After. It
// sets Result.Page and Result.More.
type ListQuery struct {
	Prefix string `cbor:"1,keyasint,omitzero"`
	After  string `cbor:"2,keyasint,omitzero"`
	// Limit is the number of items at which the page ends; see Key.Items. A key is never split, so
	// the last one can exceed the limit. With 0, the query only sets Result.More.
	Limit int `cbor:"3,keyasint,omitzero"`
	// MaxWaiters is like KeyQuery.MaxWaiters for each key.
	MaxWaiters int `cbor:"4,keyasint,omitzero"`
}

// A WaitQueuesQuery reads the queues in which the requests wait, from which package deadlock builds
// the wait-for graph. It sets Result.WaitQueues.
type WaitQueuesQuery struct {
	Requests []statemachine.OwnedLease `cbor:"1,keyasint,omitzero"`
}

// A PolicyQuery reads the policy that the member applies to the reader. It sets Result.Policy.
type PolicyQuery struct{}

// Limits on queries.
const (
	MaxWatches     = 4096 // concurrent queries of one process for which IsWatch is true
	MaxPageItems   = 256  // ListQuery.Limit
	MaxPageHolders = 32   // holders of one key in a page; see statemachine.Machine.ShortKeySummary
	MaxWaitQueues  = 4096 // length of WaitQueuesQuery.Requests
)

// operations returns the number of operations that are set.
func (q Query) operations() int {
	n := 0
	for _, set := range []bool{q.Key != nil, q.Request != nil, q.Token != nil, q.List != nil, q.WaitQueues != nil, q.Policy != nil} {
		if set {
			n++
		}
	}
	return n
}

// IndexOnly reports whether q reads only the applied index. The router's checks are such queries.
func (q Query) IndexOnly() bool { return q.operations() == 0 }

// IsWatch reports whether q waits for a key to change.
func (q Query) IsWatch() bool { return q.Key != nil && q.Key.Unchanged != 0 }

// SingleKey returns the key that q reads. It returns false unless the operation reads exactly one.
func (q Query) SingleKey() (string, bool) {
	switch {
	case q.Key != nil:
		return q.Key.Key, true
	case q.Request != nil:
		return q.Request.Key, true
	case q.Token != nil:
		return q.Token.Key, true
	}
	return "", false
}

// Valid reports whether q has at most one operation, which is within the limits.
func (q Query) Valid() bool {
	key, _ := q.SingleKey()
	switch {
	case q.operations() > 1 || len(key) > statemachine.MaxKeyBytes:
		return false
	case q.Request != nil:
		return len(q.Request.RequestID) <= statemachine.MaxRequestIDBytes
	case q.List != nil:
		longest := max(len(q.List.Prefix), len(q.List.After))
		return q.List.Limit >= 0 && q.List.Limit <= MaxPageItems && longest <= statemachine.MaxKeyBytes
	case q.WaitQueues != nil:
		return len(q.WaitQueues.Requests) <= MaxWaitQueues
	}
	return true
}

// Eval runs q against m. It leaves Key.Remaining unset, because the state machine has no clock, and
// Result.Policy, which only package relay knows. It also ignores KeyQuery.Unchanged, because
// waiting would block the apply loop.
func (q Query) Eval(m *statemachine.Machine) Result {
	r := Result{Index: m.Meta().Applied}
	switch {
	case q.Key != nil:
		r.Key.KeySummary, r.Found = m.KeySummary(q.Key.Key, q.Key.MaxWaiters)
	case q.Request != nil:
		var id statemachine.LeaseID
		id, r.Found = m.FindRequest(q.Request.Key, q.Request.Session, q.Request.RequestID)
		r.Position, _ = m.Position(id)
	case q.Token != nil:
		r.Found, r.Delayed, r.Detached = m.HasToken(q.Token.Key, q.Token.Token)
	case q.List != nil:
		r.Page, r.More = q.List.page(m)
	case q.WaitQueues != nil:
		r.WaitQueues = m.WaitQueues(q.WaitQueues.Requests)
	}
	return r
}

// page returns the first keys of the range, and reports whether the range has more.
func (q ListQuery) page(m *statemachine.Machine) (keys []Key, more bool) {
	next := q.After + "\x00" // the least string that is greater than After
	items := 0
	for name := range m.Keys(max(q.Prefix, next)) {
		if !strings.HasPrefix(name, q.Prefix) {
			break
		}
		if items >= q.Limit {
			return keys, true
		}
		summary, _ := m.ShortKeySummary(name, MaxPageHolders, q.MaxWaiters)
		key := Key{KeySummary: summary}
		if keys == nil {
			keys = make([]Key, 0, q.Limit)
		}
		keys = append(keys, key)
		items += key.Items()
	}
	return keys, false
}

// Result is the result of a Query.
type Result struct {
	// Index is the applied index of the state that was read.
	Index statemachine.Index `cbor:"1,keyasint,omitzero"`
	// Found reports whether the key is in use, or whether the request exists.
	Found bool `cbor:"2,keyasint,omitzero"`
	// Delayed reports that TokenQuery.Token is that of a delay.
	Delayed bool `cbor:"8,keyasint,omitzero"`
	// Detached reports that this delay is a detached lock.
	Detached bool `cbor:"11,keyasint,omitzero"`
	// Key is set by a KeyQuery.
	Key Key `cbor:"3,keyasint,omitzero"`
	// Position is the request's queue position, starting at 1, or 0 if the request
	// is not queued.
	Position int `cbor:"4,keyasint,omitzero"`

	// Page is set by a ListQuery, in key order. More reports whether the range continues
	// after it.
	Page []Key `cbor:"5,keyasint,omitzero"`
	More bool  `cbor:"6,keyasint,omitzero"`

	// WaitQueues is set by a WaitQueuesQuery.
	WaitQueues []statemachine.WaitQueue `cbor:"7,keyasint,omitzero"`

	// Denied says why the reader's policy does not allow the query. No other field is set then, not
	// even Index. It is no error, because asking again or asking another member would not help.
	Denied string `cbor:"9,keyasint,omitzero"`
	// Policy is the one that the member applies to the reader, or nil; see PolicyQuery.
	Policy *policy.Policy `cbor:"10,keyasint,omitzero"`
}

// Key is the state of a key that has a holder or waiters.
type Key struct {
	statemachine.KeySummary `cbor:"1,keyasint,omitzero"`
	// Remaining estimates the time until the first lease expires if it is not renewed. If there is
	// no lease and Holders[0] is a detached lock, it is the time until that ends. It may be
	// negative.
	Remaining time.Duration `cbor:"2,keyasint,omitzero"`
}

// Items returns the size of k in a page, which is the number of its listed holders and waiters. A
// key that lists neither counts as one.
func (k Key) Items() int { return max(1, len(k.Holders)+len(k.Queue)) }

// FirstLease returns the first holder that is not a delay, or false if there is none. A delay is
// an ended lease whose minimum hold, lock-delay or detached lock still keeps the key locked.
func (k Key) FirstLease() (statemachine.Holder, bool) {
	for _, h := range k.Holders {
		if h.Delay == 0 {
			return h, true
		}
	}
	return statemachine.Holder{}, false
}

// Digest returns a nonzero hash of the holders, which is the same on all replicas.
func (k Key) Digest() uint64 {
	data := binary.AppendUvarint(nil, uint64(k.Unlisted))
	for _, h := range k.Holders {
		data = binary.AppendUvarint(data, uint64(h.Token))
		data = append(data, byte(h.Delay))
		data = strconv.AppendBool(data, h.Revoked)
	}
	sum := sha256.Sum256(data)
	return binary.BigEndian.Uint64(sum[:]) | 1 // a zero KeyQuery.Unchanged means "do not wait"
}
