//go:build cgo

package drivertest

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/mattn/go-sqlite3"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// mattn has no busy timeout, so every concurrent test depends on retries.
var mattn = target{"SQLite/Mattn", sqlfence.SQLite, sql.LevelDefault, func(t *testing.T) func(*testing.T) *sql.DB {
	dsn := filepath.Join(t.TempDir(), "test.db") + "?_busy_timeout=0&_journal_mode=wal&_foreign_keys=1"
	return func(t *testing.T) *sql.DB {
		db, err := sql.Open("sqlite3", dsn)
		require.NoError(t, err)
		return pool(t, db)
	}
}}

func init() { cgoTargets = []target{mattn} }

func TestMattn_RetriesWhenBusy(t *testing.T) {
	f := newFixture(t, mattn, sqlfence.Config{MaxAttempts: 3})
	fn, holding, release := f.blockingWrite(5, nil)
	held := f.goDo(t.Context(), 5, fn)
	<-holding
	err := f.guard.Accept(t.Context(), token.Write{Resource: "document", Token: 6})
	close(release)
	require.NoError(t, (<-held).err)
	require.ErrorIs(t, err, sqlfence.ErrContended)
	var busy sqlite3.Error
	require.ErrorAs(t, err, &busy)
	require.Equal(t, sqlite3.ErrBusy, busy.Code)
}
