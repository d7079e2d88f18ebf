//go:build unix

package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
)

const (
	// serviceVariable makes the test binary run the service instead of the tests.
	serviceVariable = "RUN_SERVICE"

	// A member's lease outlasts every wait in the test. If a member has a successor, it has
	// therefore resigned. The client's lease is short, so that it expires during a pause.
	memberTTL = 10 * time.Minute
	clientTTL = 2 * time.Second

	waitTimeout = time.Minute
)

func TestMain(m *testing.M) {
	if memberAddr := os.Getenv(writerVariable); memberAddr != "" {
		runWriter(memberAddr)
		return
	}
	if os.Getenv(serviceVariable) != "" {
		// The test delays a write until the writer has a successor, however long that takes.
		writeTimeout = memberTTL
		main()
		return
	}
	testutil.UseMemoryTempDir()
	m.Run()
}

// TestService runs three members and a client as separate processes with TLS. It needs the
// connection string of a PostgreSQL server in PALISADE_POSTGRES.
func TestService(t *testing.T) {
	db := newDatabase(t)
	certDir := t.TempDir()
	_, err := certs.Ensure(certDir, certs.Request{Cluster: "service", Member: true, Clients: []string{"worker"}})
	require.NoError(t, err)
	addrs := testutil.ReserveAddrs(t, 3)
	var members []*process
	for _, addr := range addrs {
		members = append(members, newProcess(t, certs.Files(certDir, transport.Identity{Member: true}),
			"DATABASE_URL="+db.dsn(db.Config().Host, db.Config().Port),
			"PALISADE_DIR="+t.TempDir(),
			"PALISADE_STORAGE=persistent",
			"PALISADE_SEEDS="+strings.Join(addrs, ","),
			"PALISADE_LISTEN="+addr,
			"PALISADE_ELECTION_TIMEOUT=500ms",
			"PALISADE_MAX_TTL="+memberTTL.String(),
			"PALISADE_TTL="+memberTTL.String()))
	}
	proxy := newProxy(t, db.Config())
	client := newProcess(t, certs.Files(certDir, transport.Identity{Client: "worker"}),
		"DATABASE_URL="+db.dsn("127.0.0.1", proxy.port),
		"PALISADE_ENDPOINTS="+strings.Join(addrs, ","),
		"PALISADE_TTL="+clientTTL.String())

	t.Log("A member that waits for its peers is live, but cannot take locks.")
	members[0].start()
	members[0].awaitPage("/livez", http.StatusOK, "ok")
	members[0].awaitPage("/metrics", http.StatusOK, "\npalisade_available 0\n")

	t.Log("All processes become available, and a member writes.")
	members[1].start()
	members[2].start()
	testutil.Poll(t, "the first row", func() bool { return db.lastRow().token != 0 })
	client.start()
	for _, p := range members { // the client's probe would connect to the proxy
		p.awaitPage("/readyz", http.StatusOK, "ok")
	}
	for _, p := range append(slices.Clone(members), client) {
		p.awaitPage("/metrics", http.StatusOK, "\npalisade_available 1\n")
		p.awaitPage("/dashboard/find?prefix=service", http.StatusOK, "service/leader")
	}
	client.awaitPage("/metrics", http.StatusOK, "\npalisade_is_client 1\n")

	t.Log("Each leader resigns on SIGTERM and restarts, until the client is elected.")
	var last row
	for {
		last = db.lastRow()
		leader := last.process(t, members)
		leader.stop()
		testutil.Poll(t, "a successor", func() bool { return proxy.hasConnection() || db.lastRow().token > last.token })
		leader.start()
		if proxy.hasConnection() {
			break
		}
		leader.awaitPage("/readyz", http.StatusOK, "ok")
	}

	// The client has begun a write, which the proxy delays.
	t.Log("The client is paused until it has a successor. Its write is then rejected.")
	client.signal(syscall.SIGSTOP)
	testutil.Poll(t, "the client's successor", func() bool { return db.lastRow().token > last.token })
	proxy.forward()
	client.signal(syscall.SIGCONT)
	client.awaitPage("/metrics", http.StatusOK, "\npalisade_stale_writes_total 1\n")
	client.stop()
	require.Contains(t, client.output(), "highest accepted is")
	require.NotContains(t, client.output(), "needs an operator")

	t.Log("If the fence is ahead of the cluster, the leader reports it and keeps running.")
	leader := db.lastRow().process(t, members)
	db.exec(`UPDATE palisade_fence SET token = token + (1::bigint << 50)`)
	testutil.Poll(t, "the error", func() bool { return strings.Contains(leader.output(), "needs an operator") })
	require.Contains(t, leader.output(), "docs/fencing.md")
	last = db.lastRow()
	db.exec(`UPDATE palisade_fence SET token = token - (1::bigint << 50)`)
	testutil.Poll(t, "the next row", func() bool { return db.lastRow().id > last.id })
	require.Equal(t, last.token, db.lastRow().token)

	rows, err := db.Query(t.Context(), `SELECT token FROM ledger ORDER BY id`)
	require.NoError(t, err)
	tokens, err := pgx.CollectRows(rows, pgx.RowTo[int64])
	require.NoError(t, err)
	require.IsNonDecreasing(t, tokens)
}

// A process is one instance of the service, which can be restarted.
type process struct {
	t        *testing.T
	env      []string
	httpAddr string
	logFile  string
	cmd      *exec.Cmd
}

func newProcess(t *testing.T, files transport.TLS, env ...string) *process {
	p := &process{t: t, httpAddr: testutil.ReserveAddrs(t, 1)[0], logFile: filepath.Join(t.TempDir(), "log")}
	p.env = append(env, serviceVariable+"=1", "HTTP_ADDR="+p.httpAddr, "PALISADE_CLUSTER=service",
		"PALISADE_CACERT="+files.CAFile, "PALISADE_CERT="+files.CertFile, "PALISADE_KEY="+files.KeyFile)
	t.Cleanup(func() {
		if p.cmd == nil {
			return
		}
		_ = p.cmd.Process.Kill() // it may have exited
		_ = p.cmd.Wait()
		if t.Failed() {
			t.Logf("output of %s:\n%s", filepath.Base(files.CertFile), p.output())
		}
	})
	return p
}

func (p *process) start() {
	p.t.Helper()
	log, err := os.OpenFile(p.logFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	require.NoError(p.t, err)
	defer log.Close()
	cmd := exec.Command(os.Args[0])
	cmd.Env = p.env
	cmd.Stderr = log
	require.NoError(p.t, cmd.Start())
	p.cmd = cmd
}

func (p *process) signal(s os.Signal) {
	p.t.Helper()
	require.NoError(p.t, p.cmd.Process.Signal(s))
}

// stop sends SIGTERM, and requires the process to exit with status 0.
func (p *process) stop() {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	running := p.cmd.Process
	timer := time.AfterFunc(waitTimeout, func() { _ = running.Kill() })
	defer timer.Stop()
	require.NoError(p.t, p.cmd.Wait())
}

func (p *process) output() string {
	p.t.Helper()
	output, err := os.ReadFile(p.logFile)
	require.NoError(p.t, err)
	return string(output)
}

// awaitPage waits until the response for path has the given status and contains text.
func (p *process) awaitPage(path string, status int, text string) {
	p.t.Helper()
	client := http.Client{Timeout: waitTimeout}
	url := "http://" + p.httpAddr + path
	testutil.Poll(p.t, fmt.Sprintf("status %d and %q at %s", status, text, url), func() bool {
		response, err := client.Get(url)
		if err != nil {
			return false
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		return err == nil && response.StatusCode == status && strings.Contains(string(body), text)
	})
}

// A database is a connection to an empty schema that is dropped after the test.
type database struct {
	*pgx.Conn
	t      *testing.T
	schema string
}

func newDatabase(t *testing.T) *database {
	dsn := os.Getenv("PALISADE_POSTGRES")
	if dsn == "" {
		t.Skip("PALISADE_POSTGRES is not set")
	}
	conn, err := pgx.Connect(t.Context(), dsn)
	require.NoError(t, err)
	db := &database{conn, t, "service_" + strings.ToLower(rand.Text())}
	db.exec("CREATE SCHEMA " + db.schema + "; SET search_path = " + db.schema)
	t.Cleanup(func() {
		defer conn.Close(context.Background())
		db.exec("DROP SCHEMA " + db.schema + " CASCADE")
	})
	return db
}

// dsn returns a connection string for the schema, on a server at the given address.
func (db *database) dsn(host string, port uint16) string {
	c := db.Config()
	return fmt.Sprintf("host='%s' port=%d user='%s' password='%s' dbname='%s' search_path=%s",
		host, port, c.User, c.Password, c.Database, db.schema)
}

func (db *database) exec(statement string) {
	db.t.Helper()
	_, err := db.Exec(context.Background(), statement)
	require.NoError(db.t, err)
}

type row struct {
	id, token int64
	writer    string
}

// lastRow returns the latest row of the ledger, or the zero row if there is none.
func (db *database) lastRow() row {
	db.t.Helper()
	const undefinedTable = "42P01"
	var r row
	err := db.QueryRow(db.t.Context(), `SELECT id, token, writer FROM ledger ORDER BY id DESC LIMIT 1`).Scan(&r.id, &r.token, &r.writer)
	var pgErr *pgconn.PgError
	if errors.Is(err, pgx.ErrNoRows) || errors.As(err, &pgErr) && pgErr.Code == undefinedTable {
		return row{}
	}
	require.NoError(db.t, err)
	return r
}

// process returns the one of processes that wrote r.
func (r row) process(t *testing.T, processes []*process) *process {
	t.Helper()
	i := slices.IndexFunc(processes, func(p *process) bool {
		return strings.HasSuffix(r.writer, "/"+strconv.Itoa(p.cmd.Process.Pid))
	})
	require.NotEqual(t, -1, i, "unknown writer %q", r.writer)
	return processes[i]
}

// A proxy accepts connections to PostgreSQL, and delays them until forward is called. The service
// first connects for its first write, so a connection shows that it is the leader and is writing.
type proxy struct {
	port       uint16
	connected  atomic.Bool
	forwarding chan struct{}
}

func newProxy(t *testing.T, server *pgx.ConnConfig) *proxy {
	listener, err := net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	require.NoError(t, err)
	t.Cleanup(func() { listener.Close() })
	p := &proxy{port: listener.Addr().(*net.TCPAddr).AddrPort().Port(), forwarding: make(chan struct{})}
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			p.connected.Store(true)
			go p.serve(t.Context(), conn, server)
		}
	}()
	return p
}

func (p *proxy) serve(ctx context.Context, conn net.Conn, server *pgx.ConnConfig) {
	defer conn.Close()
	select {
	case <-p.forwarding:
	case <-ctx.Done():
		return
	}
	network, address := pgconn.NetworkAddress(server.Host, server.Port)
	upstream, err := net.Dial(network, address)
	if err != nil {
		return // the service logs the closed connection
	}
	go func() {
		defer upstream.Close()
		_, _ = io.Copy(upstream, conn)
	}()
	_, _ = io.Copy(conn, upstream)
}

func (p *proxy) hasConnection() bool { return p.connected.Load() }

func (p *proxy) forward() { close(p.forwarding) }
