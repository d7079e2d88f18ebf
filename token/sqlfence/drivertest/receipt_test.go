package drivertest

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// keyedSet returns a lease of the sorted resources, with the idempotency key "1001".
func keyedSet(n token.Token, resources ...string) token.Lease {
	var set fakeLease
	for _, resource := range resources {
		set = append(set, token.Write{Resource: resource, Token: n})
	}
	return token.WithIdempotencyKey(set, "1001")
}

func TestReceipt_OtherLockKeysAreRefused(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		_, err := f.guard.DoWithReceipt(t.Context(), keyedSet(5, "b", "cd"), f.increment(5))
		require.NoError(t, err)

		otherSets := [][]string{{"b"}, {"cd"}, {"a", "cd"}, {"b", "c"}, {"b", "c", "d"}, {"a", "b", "cd"}}
		refuse := func(write writeFunc) {
			for _, n := range []token.Token{4, 5, 6} {
				for _, resources := range otherSets {
					receipt, err := write(t.Context(), keyedSet(n, resources...), f.increment(n))
					require.ErrorIs(t, err, token.ErrIdempotencyKeyReused, "token %d, keys %v", n, resources)
					require.ErrorContains(t, err, "other lock keys")
					require.NotErrorIs(t, err, token.ErrStale)
					require.Zero(t, receipt)
				}
			}
		}
		refuse(f.guard.DoWithReceipt)
		require.Equal(t, dbState{fence: 5, receipts: 2, writes: 1}, f.dbState(t))
		refuse(f.guard.DoConcurrentWithReceipt)
		require.EqualValues(t, 2, f.queryInt(t, `SELECT count(*) FROM palisade_operation`))
		require.EqualValues(t, 1, f.dbState(t).writes)
	})
}

// The third token is stale.
func TestReceipt_OneOfSetSuffices(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		for i, n := range []token.Token{5, 6, 4} {
			receipt, err := f.guard.DoWithReceipt(t.Context(), keyedSet(n, "a", "b", "c"), f.increment(1))
			require.NoError(t, err)
			require.Equal(t, token.Receipt{Token: 5, Value: []byte("1"), Replayed: i > 0}, receipt)
			f.exec(t, `DELETE FROM palisade_operation WHERE resource <> 'b'`)
		}
	})
}

func TestReceipt_WithoutDigestHidesNoReuse(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{})
		for _, resource := range []string{"a", "b"} {
			_, err := f.guard.DoWithReceipt(t.Context(), keyedSet(5, resource), nothing)
			require.NoError(t, err)
		}
		f.exec(t, `UPDATE palisade_operation SET lock_digest = NULL WHERE resource = 'a'`)
		for _, n := range []token.Token{4, 6} {
			_, err := f.guard.DoWithReceipt(t.Context(), keyedSet(n, "a", "b"), nothing)
			require.ErrorIs(t, err, token.ErrIdempotencyKeyReused, "token %d", n)
		}
	})
}
