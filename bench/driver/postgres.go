package driver

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	osuser "os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/palisade-go/palisade/bench/loadgen"
)

// This file benchmarks session-level advisory locks on one PostgreSQL
// server, with one connection per worker. These locks are neither durable nor
// replicated and have no fencing tokens, so they serve only as a reference.

// postgresUser is the database owner. It is also the system user that runs the server if
// the benchmark runs as root, which PostgreSQL does not allow.
const postgresUser = "postgres"

// postgresMaxConnections exceeds the number of workers in any workload.
const postgresMaxConnections = 1100

// Postgres starts a PostgreSQL server from the Debian package.
type Postgres struct{}

// Name implements Driver.
func (Postgres) Name() string { return "postgres" }

// postgresBinDir returns the bin directory of the newest installed version, or "".
func postgresBinDir() string {
	found, err := filepath.Glob("/usr/lib/postgresql/*/bin")
	if err != nil {
		return ""
	}
	newest, version := "", 0
	for _, dir := range found {
		if n, err := strconv.Atoi(filepath.Base(filepath.Dir(dir))); err == nil && n > version {
			newest, version = dir, n
		}
	}
	return newest
}

// Version implements Driver.
func (Postgres) Version() string {
	output, err := exec.Command(filepath.Join(postgresBinDir(), "postgres"), "--version").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimPrefix(strings.TrimSpace(string(output)), "postgres (PostgreSQL) ")
}

// Missing implements Driver.
func (Postgres) Missing() string {
	if postgresBinDir() == "" {
		return "not installed (apt-get install --no-install-recommends postgresql)"
	}
	if os.Getuid() == 0 {
		if _, err := postgresAccount(); err != nil {
			return fmt.Sprintf("cannot run as root: %v", err)
		}
	}
	return ""
}

// Open implements Driver.
func (p Postgres) Open(ctx context.Context, s Config) (Cluster, error) {
	dir, err := filepath.Abs(s.Dir)
	if err != nil {
		return nil, err
	}
	if err := initializePostgres(ctx, dir); err != nil {
		return nil, err
	}
	start := func(port int) (*exec.Cmd, error) {
		return postgresCommand("postgres", "-D", filepath.Join(dir, "data"), "-k", "", "-p", strconv.Itoa(port),
			"-c", "listen_addresses=127.0.0.1", "-c", "max_connections="+strconv.Itoa(postgresMaxConnections))
	}
	// SIGINT requests a fast shutdown, which does not wait for clients.
	return serverProgram{Name: p.Name(), Command: start, Dial: dialPostgres, Stop: syscall.SIGINT}.Open(ctx, dir)
}

// postgresAccount returns the credentials of the postgres system user.
func postgresAccount() (*syscall.Credential, error) {
	found, err := osuser.Lookup(postgresUser)
	if err != nil {
		return nil, err
	}
	uid, err := strconv.ParseUint(found.Uid, 10, 32)
	if err != nil {
		return nil, err
	}
	gid, err := strconv.ParseUint(found.Gid, 10, 32)
	if err != nil {
		return nil, err
	}
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}, nil
}

// postgresCommand returns a command that runs a PostgreSQL program as a non-root user.
func postgresCommand(program string, args ...string) (*exec.Cmd, error) {
	cmd := exec.Command(filepath.Join(postgresBinDir(), program), args...)
	if os.Getuid() != 0 {
		return cmd, nil
	}
	cred, err := postgresAccount()
	if err != nil {
		return nil, err
	}
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: cred}
	return cmd, nil
}

// initializePostgres creates a database cluster under dir.
func initializePostgres(ctx context.Context, dir string) error {
	if os.Getuid() == 0 {
		cred, err := postgresAccount()
		if err != nil {
			return err
		}
		if err := os.Chown(dir, int(cred.Uid), int(cred.Gid)); err != nil {
			return err
		}
		// os.MkdirTemp created the parent with mode 0700.
		if err := os.Chmod(filepath.Dir(dir), 0o711); err != nil {
			return err
		}
	}
	cmd, err := postgresCommand("initdb", "-D", filepath.Join(dir, "data"), "-U", postgresUser, "-A", "trust", "-E", "UTF8")
	if err != nil {
		return err
	}
	cmd.Dir = dir
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("initdb: %w: %s", err, output)
	}
	return ctx.Err()
}

// One statement locks all keys, in sorted order to avoid deadlocks.
const (
	postgresLock = `SELECT pg_advisory_lock(key) FROM
		(SELECT hashtextextended(name, 0) AS key FROM unnest($1::text[]) AS name ORDER BY name COLLATE "C") AS keys`
	postgresLockOne = `SELECT pg_advisory_lock(hashtextextended($1, 0))`
	postgresUnlock  = `SELECT pg_advisory_unlock_all()`
)

// postgresLocker implements loadgen.Locker with a dedicated connection.
type postgresLocker struct{ conn *pgx.Conn }

func postgresURL(address string) string {
	return "postgres://" + postgresUser + "@" + address + "/postgres?sslmode=disable"
}

// dialPostgres connects to the server at address. It ignores the TTL, because advisory
// locks last as long as the connection.
func dialPostgres(ctx context.Context, address string, _ time.Duration) (loadgen.Locker, error) {
	conn, err := pgx.Connect(ctx, postgresURL(address))
	if err != nil {
		return nil, err
	}
	return &postgresLocker{conn}, nil
}

func (l *postgresLocker) Acquire(ctx context.Context, keys []string) error {
	if len(keys) == 1 {
		_, err := l.conn.Exec(ctx, postgresLockOne, keys[0])
		return err
	}
	_, err := l.conn.Exec(ctx, postgresLock, keys)
	return err
}

func (l *postgresLocker) Release(ctx context.Context) error {
	_, err := l.conn.Exec(ctx, postgresUnlock)
	return err
}

// Close closes the connection, which releases its locks.
func (l *postgresLocker) Close() error { return l.conn.Close(context.Background()) }
