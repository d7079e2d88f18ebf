package guarded

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/examples/accounts/internal/dbtest"
	"github.com/palisade-go/palisade/token"
)

const setName = "accounts"

// An owner is a process that serves all partitions.
type owner struct {
	store *Store
	call  partition.Method[deposit, int64]
	used  *Ledger // by the last call
	stop  func()  // ends Run
}

type deposit struct {
	ID    string
	Cents int64
}

func start(t *testing.T, cluster *locktest.Cluster, db *sql.DB, count int) *owner {
	store, err := Open(t.Context(), db, count)
	require.NoError(t, err)
	set := partition.New(cluster.Node(1).Coordinator(), setName, count)
	service := partition.NewService[*Ledger](set, partition.ServiceConfig{Errors: []error{ErrInsufficientFunds, ErrOverflow, ErrInvalidName}})
	o := &owner{store: store}
	o.call = service.Handle("add", func(ctx context.Context, l *Ledger, account string, in deposit) (int64, error) {
		o.used = l
		return l.Add(ctx, account, in.ID, in.Cents)
	})

	ctx, cancel := context.WithCancel(t.Context())
	returned := make(chan error, 1)
	go func() { returned <- service.Run(ctx, store.Load) }()
	o.stop = sync.OnceFunc(func() {
		cancel()
		<-returned
	})
	t.Cleanup(o.stop)
	return o
}

// add makes a routed call of Add, and also returns the ledger on which it ran.
func (o *owner) add(ctx context.Context, account, id string, cents int64) (balance int64, used *Ledger, err error) {
	balance, err = o.call(ctx, account, deposit{id, cents})
	return balance, o.used, err
}

func TestAdd(t *testing.T) {
	db, _ := dbtest.New(t)
	o := start(t, locktest.New(t, 1), db, 1)
	var loaded *Ledger
	for _, test := range []struct {
		account, id string
		cents       int64
		balance     int64
		err         error
	}{
		{"ada", "1", 250, 250, nil},
		{"bob", "1", 7, 7, nil},
		{"ada", "1", 9, 0, token.ErrIdempotencyKeyReused},
		{"ada", "2", -300, 0, ErrInsufficientFunds},
		{"ada", "3", -200, 50, nil},
		{"ada", "3", -200, 50, nil},
		{"ada", "1", 250, 250, nil},
		{"ada", "4", 400, 450, nil},
		{"ada", "2", -300, 0, ErrInsufficientFunds}, // although the account has enough by now
		{"a", "b/1", 5, 5, nil},
		{"a/b", "1", 6, 6, nil},
		{"ada", strings.Repeat("1", 250), 1, 0, ErrInvalidName},
		{"ada", "", 1, 0, ErrInvalidName},
		{"ada", "5\x00", 1, 0, ErrInvalidName},
		{"ada\x00", "5", 1, 0, ErrInvalidName},
		{"ada\xff", "5", 1, 0, ErrInvalidName},
		{strings.Repeat("a", partition.MaxKeyBytes), "5", 1, 0, ErrInvalidName},
		{"ada", "5", math.MinInt64, 0, ErrInsufficientFunds},
		{"ada", "6", math.MaxInt64, 0, ErrOverflow},
		{"ada", "7", -450, 0, nil},
		{"ada", "6", math.MaxInt64, 0, ErrOverflow}, // although the amount would fit by now
	} {
		balance, used, err := o.add(t.Context(), test.account, test.id, test.cents)
		require.ErrorIs(t, err, test.err, test)
		require.NotErrorIs(t, err, token.ErrUnknownOutcome, test)
		require.Equal(t, test.balance, balance, test)
		require.True(t, loaded == nil || loaded == used, "%v made the partition load again", test)
		loaded = used
	}
}

func TestOpen_DoesNotWaitForFrozenOwner(t *testing.T) {
	db, _ := dbtest.New(t)
	_, err := Open(t.Context(), db, 1)
	require.NoError(t, err)
	frozen, err := db.BeginTx(t.Context(), nil)
	require.NoError(t, err)
	defer func() { _ = frozen.Rollback() }()
	_, err = frozen.ExecContext(t.Context(), `INSERT INTO account VALUES ('ada', 0, 1)`)
	require.NoError(t, err)

	ctx, cancel := context.WithTimeout(t.Context(), idleTimeout)
	defer cancel()
	_, err = Open(ctx, db, 1)
	require.NoError(t, err)
}

func TestChangeCount_InvalidCount(t *testing.T) {
	db, _ := dbtest.New(t)
	cluster := locktest.New(t, 1)
	s, err := Open(t.Context(), db, 1)
	require.NoError(t, err)
	for _, count := range []int{0, -1, partition.MaxCount + 1} {
		require.ErrorContains(t, s.ChangeCount(t.Context(), cluster.Node(1).Coordinator(), setName, count), "must be 1 to")
	}
	_, _, err = start(t, cluster, db, 1).add(t.Context(), "ada", "1", 5)
	require.NoError(t, err, "the refusal has stopped the loads")
}

func TestAdd_KeepsRowThatWasNotLoaded(t *testing.T) {
	db, _ := dbtest.New(t)
	o := start(t, locktest.New(t, 1), db, 1)
	_, err := db.Exec(`INSERT INTO account VALUES ('ada', 3, 100), ('bob', 3, 0)`) // as with a count of 4
	require.NoError(t, err)
	for account, cents := range map[string]int64{"ada": -5, "bob": 5} {
		_, _, err = o.add(t.Context(), account, "1", cents)
		require.ErrorContains(t, err, "use ChangeCount")
	}
	var rows string
	require.NoError(t, db.QueryRow(`SELECT string_agg(account::text, ' ' ORDER BY name) FROM account`).Scan(&rows))
	require.Equal(t, "(ada,3,100) (bob,3,0)", rows)
}

func TestChangeCount(t *testing.T) {
	const accounts = 20
	for _, counts := range [][2]int{{16, 8}, {8, 16}} {
		t.Run(fmt.Sprint(counts), func(t *testing.T) {
			oldCount, newCount := counts[0], counts[1]
			ctx := t.Context()
			db, _ := dbtest.New(t)
			cluster := locktest.New(t, 1)
			c := cluster.Node(1).Coordinator()

			old := start(t, cluster, db, oldCount)
			paused := map[string]*Ledger{} // as if the old process had paused before its writes
			for i := range accounts {
				account := fmt.Sprint(i)
				_, used, err := old.add(ctx, account, "before", 5)
				require.NoError(t, err)
				paused[account] = used
			}
			old.stop()

			// load reports whether a process with the given count can work.
			load := func(count int) error {
				s, err := Open(ctx, db, count)
				require.NoError(t, err)
				return c.Do(ctx, lockKey(setName, 0), func(ctx context.Context, lease *coordinator.Lease) error {
					_, err := s.Load(ctx, 0, lease)
					return err
				})
			}
			require.ErrorContains(t, load(newCount), "the database has", "a rolling update must not change the count")

			// A change to another count fails at its end. The next one must not depend on that, nor
			// on the count with which its store was opened.
			const refusedCount = 64
			_, err := db.ExecContext(ctx, fmt.Sprintf(`ALTER TABLE layout ADD CHECK (partitions <> %d)`, refusedCount))
			require.NoError(t, err)
			require.Error(t, old.store.ChangeCount(ctx, c, setName, refusedCount))
			s, err := Open(ctx, db, newCount)
			require.NoError(t, err)
			require.NoError(t, s.ChangeCount(ctx, c, setName, newCount))
			require.ErrorContains(t, load(oldCount), "the database has", "a process that resumes must not load")

			for account, l := range paused {
				_, err := l.Add(ctx, account, "late", 1)
				require.ErrorIs(t, err, token.ErrStale)
			}
			next := start(t, cluster, db, newCount)
			for account := range paused {
				balance, found, err := next.store.EarlierResult(ctx, setName, oldCount, account, "before")
				require.NoError(t, err)
				require.True(t, found)
				require.EqualValues(t, 5, balance)

				_, found, err = next.store.EarlierResult(ctx, setName, oldCount, account, "after")
				require.NoError(t, err)
				require.False(t, found)
				balance, _, err = next.add(ctx, account, "after", 5)
				require.NoError(t, err)
				require.EqualValues(t, 10, balance)
			}
		})
	}
}
