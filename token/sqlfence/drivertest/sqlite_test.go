package drivertest

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// noBusyTimeout lists SQLite configurations that never wait for a lock.
var noBusyTimeout = []target{
	{"WAL", sqlfence.SQLite, sql.LevelDefault, openSQLite("wal", 0)},
	{"RollbackJournal", sqlfence.SQLite, sql.LevelDefault, openSQLite("delete", 0)},
}

func TestSQLite_RetriesWhenBusy(t *testing.T) {
	for _, tgt := range noBusyTimeout {
		t.Run(tgt.name, func(t *testing.T) {
			f := newFixture(t, tgt, sqlfence.Config{})
			limited := newGuard(t, tgt, f.db, sqlfence.Config{MaxAttempts: 3})
			ctx := context.Background()
			fn, holding, release := f.blockingWrite(5, nil)
			held := f.goDo(ctx, 5, fn)
			<-holding
			w := token.Write{Resource: "another", Token: 1, IdempotencyKey: "export"}
			_, err := limited.DoWithReceipt(ctx, w, f.increment(1))
			require.ErrorIs(t, err, sqlfence.ErrContended, "one lock for the whole file")
			require.ErrorContains(t, err, `after 3 attempts: sqlfence: raise fence of "`)
			require.ErrorContains(t, err, "SQLITE_BUSY")

			retried := make(chan error, 1)
			go func() {
				_, err := f.guard.DoWithReceipt(ctx, w, f.increment(1))
				retried <- err
			}()
			close(release)
			require.NoError(t, (<-held).err)
			require.NoError(t, <-retried)
			require.Equal(t, dbState{fence: 5, receipts: 1, writes: 2}, f.dbState(t))
		})
	}
}

func TestSQLite_NoLostUpdatesWithoutBusyTimeout(t *testing.T) {
	for _, tgt := range noBusyTimeout {
		t.Run(tgt.name, func(t *testing.T) {
			f := newFixture(t, tgt, sqlfence.Config{})
			written := shuffled(t, token.ErrStale, func(ctx context.Context, n token.Token) error {
				_, err := f.guard.DoWithReceipt(ctx, token.Write{Resource: "document", Token: n}, f.increment(int64(n)))
				return err
			})
			require.Equal(t, dbState{fence: writers, writes: written}, f.dbState(t))
			require.EqualValues(t, writers, f.queryInt(t, `SELECT writer FROM document`))
		})
	}
}

// With a rollback journal, a reader makes COMMIT fail. Nothing is committed, so
// the guard can retry.
func TestSQLite_ReaderBlocksCommit(t *testing.T) {
	tgt := noBusyTimeout[1]
	f := newFixture(t, tgt, sqlfence.Config{})
	ctx := context.Background()
	reader, err := f.db.BeginTx(ctx, nil)
	require.NoError(t, err)
	defer func() { _ = reader.Rollback() }()
	var writes int64
	require.NoError(t, reader.QueryRowContext(ctx, `SELECT writes FROM document`).Scan(&writes))
	limited := newGuard(t, tgt, f.db, sqlfence.Config{MaxAttempts: 2})
	w := token.Write{Resource: "document", Token: 5, IdempotencyKey: "export"}
	_, err = limited.DoWithReceipt(ctx, w, f.increment(5))
	require.ErrorIs(t, err, sqlfence.ErrContended)
	require.ErrorContains(t, err, "attempts: sqlfence: commit: ")
	require.NotErrorIs(t, err, token.ErrUnknownOutcome)
	require.Equal(t, dbState{}, f.dbState(t))
	require.NoError(t, reader.Rollback())
	_, err = limited.DoWithReceipt(ctx, w, f.increment(5))
	require.NoError(t, err)
	require.Equal(t, dbState{fence: 5, receipts: 1, writes: 1}, f.dbState(t))
}

// The first statement waits for the write lock, so no retry is needed.
func TestSQLite_BusyTimeoutAvoidsRetries(t *testing.T) {
	for _, journal := range []string{"wal", "delete"} {
		t.Run(journal, func(t *testing.T) {
			tgt := target{"", sqlfence.SQLite, sql.LevelDefault, openSQLite(journal, 60_000)}
			f := newFixture(t, tgt, sqlfence.Config{MaxAttempts: 1})
			written := shuffled(t, token.ErrStale, func(ctx context.Context, n token.Token) error {
				_, err := f.guard.DoWithReceipt(ctx, token.Write{Resource: "document", Token: n}, f.increment(int64(n)))
				return err
			})
			require.Equal(t, dbState{fence: writers, writes: written}, f.dbState(t))
		})
	}
}

// sharedFile creates an SQLite database for child processes and returns its DSN.
func sharedFile(t *testing.T, journal string, busyMilliseconds int) (fixture, string) {
	t.Helper()
	testutil.Integration(t)
	dsn := sqliteDSN(filepath.Join(t.TempDir(), "shared.db"), journal, busyMilliseconds)
	tgt := target{"", sqlfence.SQLite, sql.LevelDefault, func(*testing.T) func(*testing.T) *sql.DB {
		return func(t *testing.T) *sql.DB {
			db, err := sql.Open("sqlite", dsn)
			require.NoError(t, err)
			return pool(t, db)
		}
	}}
	return newFixture(t, tgt, sqlfence.Config{}), dsn
}

func TestSQLite_MultipleProcesses(t *testing.T) {
	for _, journal := range []string{"wal", "delete"} {
		for name, busyMilliseconds := range map[string]int{"BusyTimeout": 60_000, "NoBusyTimeout": 0} {
			t.Run(journal+"/"+name, func(t *testing.T) {
				f, dsn := sharedFile(t, journal, busyMilliseconds)
				f.exec(t, `DROP TABLE palisade_operation`) // make the children migrate concurrently
				f.exec(t, `DELETE FROM palisade_schema`)
				const processes, perProcess = 4, 25
				seed := *seedFlag
				if seed == 0 {
					seed = rand.Uint64()
				}
				t.Logf("replay with: go test -run '%s' -seed %d", t.Name(), seed)
				order := rand.New(rand.NewPCG(seed, 0)).Perm(processes * perProcess)
				var children []child
				for n := range processes {
					work := task{DSN: dsn}
					for _, i := range order[n*perProcess : (n+1)*perProcess] {
						work.Tokens = append(work.Tokens, token.Token(i+1))
					}
					children = append(children, startChild(t, "write", work))
				}
				for _, c := range children {
					require.NoError(t, c.input.Close())
				}
				var written int64
				for _, c := range children {
					var accepted int64
					require.NoError(t, c.output.Decode(&accepted))
					require.NoError(t, c.Wait())
					written += accepted
				}
				require.Equal(t, dbState{fence: processes * perProcess, writes: written}, f.dbState(t))
				require.EqualValues(t, processes*perProcess, f.queryInt(t, `SELECT writer FROM document`))
			})
		}
	}
}

func TestSQLite_KilledProcessRollsBack(t *testing.T) {
	for _, journal := range []string{"wal", "delete"} {
		t.Run(journal, func(t *testing.T) {
			f, dsn := sharedFile(t, journal, 60_000)
			c := startChild(t, "hold", task{DSN: dsn, Tokens: []token.Token{6}})
			require.NoError(t, c.input.Close())
			c.expect(t, "holding")
			require.NoError(t, c.Process.Kill())
			require.Error(t, c.Wait())
			_, err := f.guard.DoWithReceipt(context.Background(), token.Write{Resource: "document", Token: 5}, f.increment(5))
			require.NoError(t, err, "token 6 was rolled back")
			require.Equal(t, dbState{fence: 5, writes: 1}, f.dbState(t))
		})
	}
}

// task is sent to a child on standard input. Closing the input starts the work.
type task struct {
	DSN    string
	Tokens []token.Token
}

var roles = map[string]func() error{
	"write": childWrites,
	"hold":  childHolds,
}

type child struct {
	*exec.Cmd
	input  io.WriteCloser
	output *json.Decoder
}

// startChild starts a child process and waits until it has read its task.
func startChild(t *testing.T, role string, work task) child {
	t.Helper()
	binary, err := os.Executable()
	require.NoError(t, err)
	c := child{Cmd: exec.Command(binary)}
	c.Env = append(os.Environ(), childEnv+"="+role)
	c.Stderr = os.Stderr
	c.input, err = c.StdinPipe()
	require.NoError(t, err)
	output, err := c.StdoutPipe()
	require.NoError(t, err)
	c.output = json.NewDecoder(output)
	require.NoError(t, c.Start())
	t.Cleanup(func() {
		_ = c.Process.Kill()
		_ = c.Wait()
	})
	require.NoError(t, json.NewEncoder(c.input).Encode(work))
	c.expect(t, "ready")
	return c
}

func (c child) expect(t *testing.T, want string) {
	t.Helper()
	var msg string
	require.NoError(t, c.output.Decode(&msg))
	require.Equal(t, want, msg)
}

func send(msg any) error { return json.NewEncoder(os.Stdout).Encode(msg) }

// initChild reads the task, waits for the start signal and opens the database.
func initChild() (fixture, task, error) {
	var work task
	input := json.NewDecoder(os.Stdin)
	if err := input.Decode(&work); err != nil {
		return fixture{}, work, err
	}
	if err := send("ready"); err != nil {
		return fixture{}, work, err
	}
	if err := input.Decode(new(any)); !errors.Is(err, io.EOF) {
		return fixture{}, work, fmt.Errorf("wait for EOF: %w", err)
	}
	db, err := sql.Open("sqlite", work.DSN)
	if err != nil {
		return fixture{}, work, err
	}
	f := fixture{target: target{dialect: sqlfence.SQLite}, db: db}
	if err := sqlfence.Migrate(context.Background(), db, sqlfence.SQLite); err != nil {
		return f, work, err
	}
	f.guard, err = sqlfence.New(db, sqlfence.SQLite, sqlfence.Config{MaxAttempts: 10_000})
	return f, work, err
}

// childWrites writes once per token and reports how many writes were accepted.
func childWrites() error {
	f, work, err := initChild()
	if err != nil {
		return err
	}
	accepted := 0
	for _, n := range work.Tokens {
		_, err := f.guard.DoWithReceipt(context.Background(), token.Write{Resource: "document", Token: n}, f.increment(int64(n)))
		switch {
		case err == nil:
			accepted++
		case !errors.Is(err, token.ErrStale):
			return err
		}
	}
	if err := f.db.Close(); err != nil {
		return err
	}
	return send(accepted)
}

// childHolds blocks inside a write function until it is killed.
func childHolds() error {
	f, work, err := initChild()
	if err != nil {
		return err
	}
	_, err = f.guard.DoWithReceipt(context.Background(), token.Write{Resource: "document", Token: work.Tokens[0]},
		func(ctx context.Context, tx *sql.Tx) ([]byte, error) {
			if _, err := f.increment(int64(work.Tokens[0]))(ctx, tx); err != nil {
				return nil, err
			}
			if err := send("holding"); err != nil {
				return nil, err
			}
			time.Sleep(time.Hour)
			return nil, nil
		})
	return err
}
