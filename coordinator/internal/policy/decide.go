package policy

import (
	"crypto/hmac"
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// MayLock reports whether p allows a lock on the key.
func (p *Policy) MayLock(key string) bool { return p == nil || hasAnyPrefix(key, p.Lock) }

// MayRead reports whether p allows its tenant to see the key, its holders and its waiters.
//
// The right to lock a key includes this one. A request that is queued or rejected learns who holds
// its keys, so the events of a session never need to be filtered.
func (p *Policy) MayRead(key string) bool { return p.MayLock(key) || hasAnyPrefix(key, p.Read) }

func hasAnyPrefix(key string, prefixes []string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) })
}

// CheckAcquire returns the first right that a lacks, or false if p allows it. The queue is not
// checked, because only the group knows its length; see Restrict.
func (p *Policy) CheckAcquire(a statemachine.Acquire) (_ statemachine.Denial, denied bool) {
	if p == nil {
		return statemachine.Denial{}, false
	}
	for i, claim := range a.Claims {
		if !p.MayLock(claim.Key) {
			return statemachine.Denial{Right: statemachine.RightLock, Claim: uint8(i)}, true
		}
	}
	switch {
	case p.MaxTTL != 0 && ExceedsMaxTTL(a.TTL, a.LockDelay, p.MaxTTL):
		return statemachine.Denial{Right: statemachine.RightTTL, Limit: int64(p.MaxTTL)}, true
	case exceeds(a.MinHold, p.MaxMinHold):
		return statemachine.Denial{Right: statemachine.RightMinHold, Limit: int64(p.MaxMinHold)}, true
	}
	return statemachine.Denial{}, false
}

// ExceedsMaxTTL reports whether a TTL and a lock-delay together exceed maxTTL. Their sum is how
// long a dead process keeps a key locked. It is not computed, because a client could make it
// overflow.
func ExceedsMaxTTL(ttl, lockDelay, maxTTL time.Duration) bool {
	return ttl > maxTTL || lockDelay > maxTTL-ttl
}

func exceeds(d, limit time.Duration) bool { return limit != 0 && d > limit }

// Restrict changes the commands of a batch to what p allows, and reports whether it has changed
// any. It replaces each Acquire that lacks a right with a Deny, and lowers the MaxWaiters of the
// others.
//
// It never shortens a duration. The holder would not know, and would rely on its lease for longer
// than the group keeps it. It allows all other commands, so a tenant can always give up what it
// has.
func (p *Policy) Restrict(commands []statemachine.Command) (changed bool) {
	if p == nil {
		return false
	}
	for i, c := range commands {
		a, ok := c.(statemachine.Acquire)
		if !ok {
			continue
		}
		if denial, denied := p.CheckAcquire(a); denied {
			commands[i] = statemachine.Deny{Seq: a.Seq, Denial: denial}
			changed = true
		} else if a.Wait && p.LimitsQueue(a.MaxWaiters) {
			a.MaxWaiters = uint64(p.MaxWaiters)
			commands[i] = a
			changed = true
		}
	}
	return changed
}

// LimitsQueue reports whether p.MaxWaiters is stricter than a request's own Acquire.MaxWaiters.
func (p *Policy) LimitsQueue(own uint64) bool {
	return p != nil && p.MaxWaiters != 0 && (own == 0 || own > uint64(p.MaxWaiters))
}

// Readable returns the prefixes of the keys that start with prefix and that p allows its tenant to
// read. They are sorted, and no key has two of them.
//
// A list reads these ranges one after the other. If it read all keys and dropped the hidden ones,
// its time and its cursor would reveal them, and a million hidden keys could lie between two
// visible ones.
func (p *Policy) Readable(prefix string) []string {
	if p.MayRead(prefix) {
		return []string{prefix}
	}
	var readable []string
	for _, allowed := range slices.Sorted(slices.Values(slices.Concat(p.Lock, p.Read))) {
		// In this order, the strings that start with a prefix directly follow it.
		covered := len(readable) > 0 && strings.HasPrefix(allowed, readable[len(readable)-1])
		if !covered && strings.HasPrefix(allowed, prefix) {
			readable = append(readable, allowed)
		}
	}
	return readable
}

// Redact hides the keys that p does not allow its tenant to read, and the processes that wait for
// them. It modifies queues. secret must be random and unknown to clients.
//
// It keeps the queues themselves. Suppose that A waits for a key of B, B for one of C, and C for
// one of A, and that each may read only the two keys that it uses. Without the third queue, none of
// them would find the cycle. The detector only compares keys, so a keyed hash serves as well.
//
// A waiter's name is also replaced with a hash, because the detector divides its work among
// tenants. If all hidden names looked alike, the false claims of one could keep it from following
// those of the rest.
func (p *Policy) Redact(queues []statemachine.WaitQueue, secret []byte) {
	hiddenNames := map[statemachine.Process]string{} // by tenant
	for i := range queues {
		q := &queues[i]
		if p.MayRead(q.Key) {
			continue
		}
		q.Key = keyedHash(secret, "key "+q.Key)
		q.Hidden = true
		for j := range q.Waiters {
			tenant := q.Waiters[j].Process.Tenant()
			if _, ok := hiddenNames[tenant]; !ok {
				hiddenNames[tenant] = keyedHash(secret, "name "+tenant.String())
			}
			q.Waiters[j].Process = statemachine.Process{Client: hiddenNames[tenant]}
		}
	}
}

func keyedHash(secret []byte, text string) string {
	mac := hmac.New(sha256.New, secret)
	mac.Write([]byte(text))
	return string(mac.Sum(nil))
}

// prefixAdvice says what to do about a key that a policy does not cover.
const prefixAdvice = "ask an administrator to add a prefix to the members' policy file"

// ExplainRead says that a tenant may not read the key.
func ExplainRead(name, key string) string {
	return fmt.Sprintf("the policy for %q does not allow reading %.64q: %s", name, key, prefixAdvice)
}

// ExplainList says that a tenant may read no key with the prefix.
func ExplainList(name, prefix string) string {
	return fmt.Sprintf("the policy for %q does not allow reading any key with the prefix %.64q: %s", name, prefix, prefixAdvice)
}

// Explain says which right a tenant's request for claims lacks, and what to do about it.
func Explain(name string, d statemachine.Denial, claims []statemachine.Claim) string {
	const orRaise = ", or ask an administrator to raise the limit"
	limit := time.Duration(d.Limit)
	problem := "does not allow this request"
	switch {
	case d.Right == statemachine.RightLock && int(d.Claim) < len(claims):
		problem = fmt.Sprintf("does not allow locking %.64q: %s", claims[d.Claim].Key, prefixAdvice)
	case d.Right == statemachine.RightTTL:
		problem = fmt.Sprintf("allows a TTL of at most %v, including any lock-delay: use a shorter one%s", limit, orRaise)
	case d.Right == statemachine.RightMinHold:
		problem = fmt.Sprintf("allows a minimum hold of at most %v, also for detached locks: use a shorter one%s", limit, orRaise)
	case d.Right == statemachine.RightRate:
		problem = fmt.Sprintf("allows at most %d acquires a second: try again later%s", d.Limit, orRaise)
	case d.Right == statemachine.RightQueue:
		problem = fmt.Sprintf("allows a queue length of at most %d: try again later%s", d.Limit, orRaise)
	}
	return fmt.Sprintf("the policy for %q %s", name, problem)
}
