package main

import (
	"context"
	"database/sql"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// A job locks Tom's album for reading, and adds a photo to Ann's.
func TestReadme_SetWithSharedKey(t *testing.T) {
	withAlbums(t, func(a albums) {
		const source, target = "album/tom", "album/ann"
		ctx := t.Context()
		guard, err := sqlfence.New(a.db, sqlfence.PostgreSQL, sqlfence.Config{})
		require.NoError(t, err)
		copyPhoto := func(lease token.Lease) (token.Receipt, error) {
			once := token.WithIdempotencyKey(lease, "copy")
			return guard.DoWithReceipt(ctx, once, func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
				_, err := tx.ExecContext(ctx, `UPDATE album SET file = file || ' beach' WHERE owner = 'ann'`)
				return []byte("copied"), err
			})
		}

		// The job loses its set, and Tom changes his album. The fence of the target is still zero.
		set, err := a.c.AcquireAll(ctx, []string{source, target}, coordinator.WithSharedKeys(source))
		require.NoError(t, err)
		require.NoError(t, set.Release(ctx))
		require.NoError(t, a.c.DoAll(ctx, tomsKeys, a.addPhoto))

		_, err = copyPhoto(set)
		require.ErrorIs(t, err, token.ErrInvalid)
		require.Equal(t, []string{"city"}, a.photos("ann"))
		fence, err := guard.Highest(ctx, target)
		require.NoError(t, err)
		require.Zero(t, fence)

		err = guard.Read(ctx, set.IgnoreSharedKeys(), func(context.Context, *sql.Tx) error { return nil })
		require.ErrorIs(t, err, token.ErrStale)

		// Earlier releases stored the receipt of such a set as that of its exclusive key alone.
		targetToken, _ := set.Token(target)
		stored, err := copyPhoto(token.Write{Resource: target, Token: targetToken})
		require.NoError(t, err)
		receipt, err := copyPhoto(set.IgnoreSharedKeys())
		require.NoError(t, err)
		stored.Replayed = true
		require.Equal(t, stored, receipt)
		require.Equal(t, []string{"beach", "city"}, a.photos("ann"))
	})
}
