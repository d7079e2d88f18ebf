package main

import (
	"database/sql"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/examples/accounts/internal/dbtest"
)

var ledgers = []string{columnLedger, guardLedger}

// withEachLedger calls test with a service of each ledger.
func withEachLedger(t *testing.T, test func(t *testing.T, db *sql.DB, s *service, name string)) {
	for _, name := range ledgers {
		t.Run(name, func(t *testing.T) {
			db, _ := dbtest.New(t)
			load, err := openLedger(t.Context(), db, name, 1)
			require.NoError(t, err)
			s := newService(locktest.New(t, 1).Node(1).Coordinator(), 1, load)
			own(t, s)
			test(t, db, s, name)
		})
	}
}

func TestOpenLedger_RefusesOtherLedger(t *testing.T) {
	const countTables = `SELECT count(*) FROM pg_tables WHERE schemaname = current_schema()`
	for i, name := range ledgers {
		db, _ := dbtest.New(t)
		_, err := openLedger(t.Context(), db, "other", 1)
		require.ErrorContains(t, err, "want column or guard")
		for range 2 {
			_, err = openLedger(t.Context(), db, name, 1)
			require.NoError(t, err)
		}

		tables := queryInt(t, db, countTables)
		_, err = openLedger(t.Context(), db, ledgers[1-i], 1)
		require.ErrorContains(t, err, "set LEDGER="+name)
		require.Equal(t, tables, queryInt(t, db, countTables))
	}
}

// Each account has 1,000 cents in memory when its row changes. Its next write must fail once.
func TestApply_RowChangedBehindOwner(t *testing.T) {
	refused := answer{http.StatusConflict, errInsufficientFunds.Error()}
	withEachLedger(t, func(t *testing.T, db *sql.DB, s *service, _ string) {
		for account, test := range map[string]struct {
			change string
			cents  int64
			want   answer
			stored int64
		}{
			"lowered": {`UPDATE account SET cents = 100 WHERE name = $1`, -500, refused, 100},
			"raised":  {`UPDATE account SET cents = 5000 WHERE name = $1`, -2000, balanceOf(3000), 3000},
			"deleted": {`DELETE FROM account WHERE name = $1`, 7, balanceOf(7), 7},
		} {
			require.Equal(t, balanceOf(1000), s.do(t.Context(), call{account, "1", 1000}))
			_, err := db.Exec(test.change, account)
			require.NoError(t, err)

			write := call{account, "2", test.cents}
			require.Equal(t, http.StatusServiceUnavailable, s.do(t.Context(), write).status, account)
			require.Equal(t, test.want, s.do(t.Context(), write), account)
			require.Equal(t, test.stored, queryInt(t, db, `SELECT cents FROM account WHERE name = '`+account+`'`))
		}
	})
}

func TestApply_DatabaseLosesCommit(t *testing.T) {
	receipts := map[string]string{columnLedger: "receipt", guardLedger: "palisade_operation"}
	withEachLedger(t, func(t *testing.T, db *sql.DB, s *service, name string) {
		deposit := call{"ada", "2", 10}
		require.Equal(t, balanceOf(100), s.do(t.Context(), call{"ada", "1", 100}))
		require.Equal(t, balanceOf(110), s.do(t.Context(), deposit))
		_, err := db.Exec(`UPDATE account SET cents = 100; DELETE FROM ` + receipts[name])
		require.NoError(t, err)

		require.Equal(t, http.StatusServiceUnavailable, s.do(t.Context(), deposit).status)
		require.Equal(t, balanceOf(110), s.do(t.Context(), deposit))
	})
}
