package main

import (
	"context"
	"database/sql"
	"errors"
	"net/url"

	_ "modernc.org/sqlite"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

const schema = `CREATE TABLE IF NOT EXISTS state (name TEXT PRIMARY KEY, body BLOB NOT NULL)`

// states stores the states in a database, whose guard checks the token of each write.
type states struct {
	db    *sql.DB
	guard *sqlfence.Guard[*sql.Tx]
}

// openStates opens or creates a SQLite database, which the replicas on one host can share.
func openStates(ctx context.Context, file string) (*states, error) {
	dsn := url.URL{Scheme: "file", Opaque: url.PathEscape(file), RawQuery: "_txlock=immediate&_pragma=busy_timeout(10000)"}
	db, err := sql.Open("sqlite", dsn.String())
	if err != nil {
		return nil, err
	}
	if _, err := db.ExecContext(ctx, schema); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	if err := sqlfence.Migrate(ctx, db, sqlfence.SQLite); err != nil {
		return nil, errors.Join(err, db.Close())
	}
	guard, err := sqlfence.New(db, sqlfence.SQLite, sqlfence.Config{})
	if err != nil {
		return nil, errors.Join(err, db.Close())
	}
	return &states{db, guard}, nil
}

// get returns a state, or nil if there is none yet.
func (s *states) get(ctx context.Context, name string) (body []byte, _ error) {
	err := s.db.QueryRowContext(ctx, `SELECT body FROM state WHERE name = ?`, name).Scan(&body)
	if errors.Is(err, sql.ErrNoRows) {
		return nil, nil
	}
	return body, err
}

// put replaces a state, or returns token.ErrStale.
func (s *states) put(ctx context.Context, name string, fence token.Token, body []byte) error {
	w := token.Write{Resource: name, Token: fence} // a detached lock has no lease
	return s.guard.Do(ctx, w, func(ctx context.Context, tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, `INSERT OR REPLACE INTO state (name, body) VALUES (?, ?)`, name, body)
		return err
	})
}
