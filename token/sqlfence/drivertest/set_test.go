package drivertest

import (
	"database/sql"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// A set takes over its last key from a holder that has used DoConcurrent. Whatever the state of its
// first key, each call must fence both.
func TestSet_TakeoverFencesEachKey(t *testing.T) {
	onEach(t, func(t *testing.T, tgt target) {
		f := newFixture(t, tgt, sqlfence.Config{MaxAttempts: 1})
		ctx := t.Context()
		concurrent := func(lease token.Lease) error {
			_, err := f.guard.DoConcurrentWithReceipt(ctx, lease, nothing)
			return err
		}
		calls := map[string]func(token.Lease) error{
			"DoConcurrent": concurrent,
			"Accept":       func(lease token.Lease) error { return f.guard.Accept(ctx, lease) },
			"Do": func(lease token.Lease) error {
				_, err := f.guard.DoWithReceipt(ctx, lease, nothing)
				return err
			},
			"Fence": func(lease token.Lease) error {
				fence := func(tx *sql.Tx) error { return sqlfence.Fence(ctx, tx, f.dialect, lease) }
				err := f.inTransaction(ctx, fence)
				if f.dialect.Retryable(err) {
					return f.inTransaction(ctx, fence)
				}
				return err
			},
		}
		const old, successor = 5, 6
		for call, takeOver := range calls {
			for _, firstFence := range []token.Token{0, old, successor} {
				name := fmt.Sprintf("%s after %d", call, firstFence)
				set := fakeLease{{Resource: name + "/a", Token: successor}, {Resource: name + "/b", Token: successor}}
				if firstFence != 0 {
					require.NoError(t, concurrent(token.Write{Resource: set[0].Resource, Token: firstFence}))
				}
				require.NoError(t, concurrent(token.Write{Resource: set[1].Resource, Token: old}))

				require.NoError(t, takeOver(set), name)
				require.Zero(t, f.queryInt(t, `SELECT count(*) FROM palisade_fence WHERE registered = $1`, old), name)
				for _, w := range set {
					w.Token = old
					require.ErrorIs(t, concurrent(w), token.ErrStale, w.Resource)
				}
			}
		}
	})
}
