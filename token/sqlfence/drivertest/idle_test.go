package drivertest

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// An owner that stands still in its write function keeps the fence, until the
// server ends its session. That is so for a fence that it found, and for one that
// it made.
func TestTheServerEndsAnOwnerThatStandsStill(t *testing.T) {
	for name, accepted := range map[string]token.Token{"InAFenceThatItFound": 4, "InAFenceThatItMade": 0} {
		t.Run(name, func(t *testing.T) {
			r := newResource(t, postgresAt(sql.LevelReadCommitted), sqlfence.Config{IdleTimeout: 300 * time.Millisecond})
			next := r
			next.guard = newGuard(t, r.place, r.db, sqlfence.Config{}) // it may be slow
			if accepted != 0 {
				require.NoError(t, next.guard.Accept(context.Background(), token.Write{Resource: "document", Token: accepted}))
			}
			fn, holding, goAhead := r.holds(5, nil)
			paused := r.goDo(context.Background(), 5, fn)
			<-holding
			require.NoError(t, (<-next.goDo(context.Background(), 6, r.increment(6))).err)
			close(goAhead)
			got := <-paused
			require.Error(t, got.err)
			require.NotErrorIs(t, got.err, token.ErrUnknownOutcome)
			require.Equal(t, left{fence: 6, writes: 1}, r.left(t))
		})
	}
}

// The guard sets a limit where there is none, and for its own transactions.
func TestALimitOfTheSessionCounts(t *testing.T) {
	const setting = "idle_in_transaction_session_timeout"
	limited := postgresAt(sql.LevelReadCommitted)
	limited.open = func(t *testing.T) func(*testing.T) *sql.DB {
		c := inOwnSchema(t, postgresConfig(t))
		c.RuntimeParams[setting] = "7s"
		return connectTo(c)
	}
	for name, row := range map[string]struct {
		place
		maxIdle         time.Duration
		within, outside string
	}{
		"TheDefault":         {postgresAt(sql.LevelReadCommitted), 0, "30s", "0"},
		"IdleMax":            {postgresAt(sql.LevelReadCommitted), time.Minute, "1min", "0"},
		"AShorterOneStays":   {limited, time.Minute, "7s", "7s"},
		"AndSoDoesALonger":   {limited, time.Second, "7s", "7s"},
		"ThroughASimplePool": {place{"", sqlfence.PostgreSQL, sql.LevelDefault, openPostgresSimply}, time.Minute, "1min", "0"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newResource(t, row.place, sqlfence.Config{IdleTimeout: row.maxIdle})
			r.db.SetMaxOpenConns(1)
			for _, n := range []token.Token{5, 6} {
				_, err := r.guard.Do(context.Background(), token.Write{Resource: "document", Token: n},
					func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
						var within string
						err := tx.QueryRowContext(ctx, "SHOW "+setting).Scan(&within)
						require.Equal(t, row.within, within)
						return nil, err
					})
				require.NoError(t, err)
			}
			var outside string
			require.NoError(t, r.db.QueryRowContext(context.Background(), "SHOW "+setting).Scan(&outside))
			require.Equal(t, row.outside, outside)
		})
	}
}
