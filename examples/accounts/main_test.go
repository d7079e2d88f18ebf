//go:build unix

package main

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/examples/accounts/internal/dbtest"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/transport"
)

const (
	// serviceVariable makes the test binary run the service instead of the tests.
	serviceVariable = "RUN_SERVICE"

	ttl          = 5 * time.Second
	accountCount = 500
	callers      = 12
)

func TestMain(m *testing.M) {
	if os.Getenv(serviceVariable) != "" {
		main()
		return
	}
	testutil.UseMemoryTempDir()
	m.Run()
}

// A process is one member that runs the service.
type process struct {
	name string
	env  []string
	addr string
	cmd  *exec.Cmd
	log  testutil.Buffer
	// inService is locked while the process gets no requests, as if a load balancer had removed it.
	inService sync.RWMutex
}

// A deployment is three processes under load.
type deployment struct {
	*testing.T
	db        *sql.DB
	processes []*process
	client    http.Client
	set       *partition.Set // of a client that only reads the owners
	ca        *tlstest.CA
	certDir   string
	// accounts is the number of accounts that the callers use, from account 0.
	accounts int

	deposited   [accountCount]atomic.Int64
	calls       atomic.Int64
	failures    atomic.Int64 // of requests whose callers did not disconnect
	lastFailure atomic.Pointer[answer]
	disconnects atomic.Int64
}

// deploy starts the processes. Their certificate expires at notAfter, unless that is zero.
func deploy(t *testing.T, ledger string, notAfter time.Time) *deployment {
	db, dsn := dbtest.New(t)
	d := &deployment{T: t, db: db, accounts: accountCount, client: http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: callers}}}
	d.ca = tlstest.NewCA(t)
	d.certDir = t.TempDir()
	files := d.issue(notAfter)
	addrs := testutil.ReserveAddrs(t, 6)
	seeds, apiAddrs := addrs[:3], addrs[3:]
	for i, addr := range apiAddrs {
		name := fmt.Sprint("process-", i)
		p := &process{name: name, addr: addr, env: []string{
			serviceVariable + "=1", "DATABASE_URL=" + dsn, "LEDGER=" + ledger, "API_ADDR=" + addr,
			"PALISADE_CLUSTER=accounts", "PALISADE_NAME=" + name, "PALISADE_DIR=" + t.TempDir(), "PALISADE_STORAGE=persistent",
			"PALISADE_SEEDS=" + strings.Join(seeds, ","), "PALISADE_LISTEN=" + seeds[i],
			"PALISADE_CACERT=" + files.CAFile, "PALISADE_CERT=" + files.CertFile, "PALISADE_KEY=" + files.KeyFile,
			"PALISADE_ELECTION_TIMEOUT=500ms", "PALISADE_MAX_TTL=" + ttl.String(), "PALISADE_TTL=" + ttl.String(),
		}}
		d.processes = append(d.processes, p)
		d.start(p)
		t.Cleanup(func() {
			_ = p.cmd.Process.Kill() // it may have exited
			_ = p.cmd.Wait()
			if t.Failed() {
				t.Logf("output of %s:\n%s", p.addr, p.log.String())
			}
		})
	}

	observer, err := coordinator.Connect(t.Context(), coordinator.ClientConfig{
		Cluster: "accounts", Name: "test", Seeds: seeds, TTL: ttl, Logger: slog.New(slog.DiscardHandler),
		TLS: d.ca.Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "accounts", Client: "test"}),
	})
	require.NoError(t, err)
	t.Cleanup(func() { _ = observer.Close() })
	d.set = partition.New(observer, setName, partitionCount)
	d.awaitEvenShares()
	return d
}

// deployEach calls test with a deployment of each ledger.
func deployEach(t *testing.T, test func(*deployment)) {
	for _, ledger := range ledgers {
		t.Run(ledger, func(t *testing.T) { test(deploy(t, ledger, time.Time{})) })
	}
}

// issue replaces the certificate of the processes.
func (d *deployment) issue(notAfter time.Time) transport.TLS {
	return d.ca.Issue(d, d.certDir, tlstest.CertSpec{Cluster: "accounts", Member: true, NotAfter: notAfter})
}

func (d *deployment) start(p *process) {
	executable, err := os.Executable()
	require.NoError(d, err)
	p.cmd = exec.Command(executable)
	p.cmd.Env = p.env
	p.cmd.Stderr = &p.log
	require.NoError(d, p.cmd.Start())
}

func (d *deployment) signal(p *process, s os.Signal) { require.NoError(d, p.cmd.Process.Signal(s)) }

// post returns the answer to c, or the status 0 and the error.
func (d *deployment) post(ctx context.Context, p *process, c call) answer {
	body, _ := json.Marshal(c)
	request, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.addr+"/calls", bytes.NewReader(body))
	response, err := d.client.Do(request)
	if err != nil {
		return answer{0, err.Error()}
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return answer{0, err.Error()}
	}
	return answer{response.StatusCode, strings.TrimSpace(string(text))}
}

// owners returns the owner of each partition, which may not have loaded it yet.
func (d *deployment) owners() (owners []partition.Owner) {
	testutil.Poll(d, "the owners", func() bool {
		var err error
		owners, err = d.set.Owners(d.Context())
		return err == nil
	})
	return owners
}

// awaitEvenShares waits until every process owns its share, and can read every partition.
func (d *deployment) awaitEvenShares() {
	samples := map[int]string{} // an account of each partition
	for i := range accountCount {
		samples[d.set.Of(fmt.Sprint(i))] = fmt.Sprint(i)
	}
	require.Len(d, samples, partitionCount)
	testutil.Poll(d, "even shares", func() bool {
		shares := map[string]int{}
		for _, owner := range d.owners() {
			shares[owner.Process.Instance]++
		}
		for _, p := range d.processes {
			if shares[p.name] < partitionCount/len(d.processes) {
				return false
			}
			for _, account := range samples {
				if d.post(d.Context(), p, call{Account: account}).status != http.StatusOK {
					return false
				}
			}
		}
		return len(shares) == len(d.processes)
	})
}

// send sends c to a process that is in service.
func (d *deployment) send(ctx context.Context, random *rand.Rand, c call) answer {
	for {
		p := d.processes[random.IntN(len(d.processes))]
		if p.inService.TryRLock() {
			defer p.inService.RUnlock()
			return d.post(ctx, p, c)
		}
	}
}

// deposit sends one deposit until it succeeds. One caller in 100 disconnects the first time.
func (d *deployment) deposit(random *rand.Rand) {
	const maxDisconnectDelay = 5 * time.Millisecond
	account := random.IntN(d.accounts)
	c := call{Account: fmt.Sprint(account), ID: fmt.Sprint(d.calls.Add(1)), Cents: 1 + random.Int64N(100)}
	if random.IntN(100) == 0 {
		ctx, cancel := context.WithTimeout(d.Context(), time.Duration(random.Int64N(int64(maxDisconnectDelay))))
		defer cancel()
		if d.send(ctx, random, c).status == 0 {
			d.disconnects.Add(1)
		}
	}
	for d.Context().Err() == nil {
		result := d.send(d.Context(), random, c)
		if result.status == http.StatusOK {
			d.deposited[account].Add(c.Cents)
			return
		}
		d.failures.Add(1)
		d.lastFailure.Store(&result)
	}
}

// underLoad calls events while callers make deposits. Then it checks every balance, in memory and
// in the database.
func (d *deployment) underLoad(events func()) {
	var running sync.WaitGroup
	ctx, stop := context.WithCancel(d.Context())
	defer stop()
	seed := testutil.Seed(d)
	for i := range uint64(callers) {
		random := rand.New(rand.NewPCG(seed, i))
		running.Go(func() {
			for ctx.Err() == nil {
				d.deposit(random)
			}
		})
	}
	events()
	stop()
	running.Wait()

	for i := range d.accounts {
		account := fmt.Sprint(i)
		want := d.deposited[i].Load()
		var stored int64
		require.NoError(d, d.db.QueryRow(`SELECT coalesce(sum(cents), 0) FROM account WHERE name = $1`, account).Scan(&stored))
		require.Equal(d, want, stored, account)
		require.Equal(d, balanceOf(want), d.post(d.Context(), d.processes[0], call{Account: account}))
	}
	d.Logf("%d calls, %d failed requests, %d disconnects", d.calls.Load(), d.failures.Load(), d.disconnects.Load())
}

// awaitCalls waits until the callers have begun as many further deposits as there are accounts.
func (d *deployment) awaitCalls() {
	target := d.calls.Load() + accountCount
	testutil.Poll(d, "deposits", func() bool { return d.calls.Load() > target })
}

// ownerOf returns the process that serves an account, and another one.
func (d *deployment) ownerOf(account string) (owner, other *process) {
	var i int
	testutil.Poll(d, "an owner", func() bool {
		name := d.owners()[d.set.Of(account)].Process.Instance
		i = slices.IndexFunc(d.processes, func(p *process) bool { return p.name == name })
		return i >= 0
	})
	return d.processes[i], d.processes[(i+1)%len(d.processes)]
}

// awaitSuccessor waits until p can read an account whose owner is frozen. That read raises the
// account's fence, so it would block if the frozen owner had the row locked.
func (d *deployment) awaitSuccessor(p *process, account string) {
	const attemptTimeout = 100 * time.Millisecond // an attempt that reaches the frozen owner hangs
	testutil.Poll(d, "a successor", func() bool {
		ctx, cancel := context.WithTimeout(d.Context(), attemptTimeout)
		defer cancel()
		return d.post(ctx, p, call{Account: account}).status == http.StatusOK
	})
}

func TestService_Disconnects(t *testing.T) {
	d := deploy(t, columnLedger, time.Time{})
	before := d.owners()
	d.underLoad(func() {
		testutil.Poll(t, "20 disconnects", func() bool { return d.disconnects.Load() >= 20 })
	})
	require.Equal(t, before, d.owners(), "a partition has loaded again")
	require.Zero(t, d.failures.Load(), d.lastFailure.Load())
}

func TestService_RollingRestarts(t *testing.T) {
	deployEach(t, func(d *deployment) {
		d.underLoad(func() {
			for range testutil.ByTier(1, 1, 5) {
				for _, p := range d.processes {
					p.inService.Lock()
					d.signal(p, syscall.SIGTERM)
					require.NoError(d, p.cmd.Wait())
					d.start(p)
					d.awaitEvenShares()
					p.inService.Unlock()
				}
			}
		})
		require.Zero(d, d.failures.Load(), d.lastFailure.Load())
	})
}

func TestService_CertificateRotation(t *testing.T) {
	const (
		lifetime = 30 * time.Second
		// closeDelay exceeds the time after which a stream with an expired certificate breaks.
		closeDelay = 5 * time.Second
	)
	expiry := time.Now().Add(lifetime)
	d := deploy(t, columnLedger, expiry)
	before := d.owners()
	d.underLoad(func() {
		d.issue(time.Time{})
		time.Sleep(time.Until(expiry) + closeDelay)
		d.awaitCalls()
	})
	require.Equal(t, before, d.owners())
	require.Zero(t, d.failures.Load(), d.lastFailure.Load())
}

func TestService_KillAndPause(t *testing.T) {
	deployEach(t, func(d *deployment) {
		d.underLoad(func() {
			for round := range testutil.ByTier(1, 1, 3) {
				d.awaitCalls()
				killed := d.processes[round]
				d.signal(killed, syscall.SIGKILL)
				killed.inService.Lock()
				require.Error(d, killed.cmd.Wait())
				d.start(killed)
				d.awaitEvenShares()
				killed.inService.Unlock()

				account := fmt.Sprint(round)
				paused, other := d.ownerOf(account)
				d.signal(paused, syscall.SIGSTOP)
				d.awaitSuccessor(other, account)
				d.signal(paused, syscall.SIGCONT)
				d.awaitEvenShares()
			}
		})
		require.Positive(d, d.failures.Load(), "the faults have interrupted no call")
	})
}

// All callers use one account, so its owner freezes in the middle of a write. They reach it through
// the other processes.
func TestService_HotAccountOutlastsFrozenOwner(t *testing.T) {
	const account = "0"
	d := deploy(t, columnLedger, time.Time{})
	d.accounts = 1
	owner, other := d.ownerOf(account)
	owner.inService.Lock()
	d.underLoad(func() {
		d.awaitCalls()
		d.signal(owner, syscall.SIGSTOP)
		frozen := time.Now()
		d.awaitSuccessor(other, account)
		t.Logf("with a TTL of %v, a new call succeeded after %v", ttl, time.Since(frozen))

		before := d.calls.Load()
		testutil.Poll(t, "the callers", func() bool { return d.calls.Load() > before+callers })
		t.Logf("the calls that had been forwarded to the frozen owner went on after %v", time.Since(frozen))

		d.signal(owner, syscall.SIGCONT)
		d.awaitEvenShares()
	})
}

// This test ends all sessions of the server, so no other test may be using that.
func TestService_DatabaseCrashes(t *testing.T) {
	testutil.Nightly(t)
	const crashes = 3
	d := deploy(t, columnLedger, time.Time{})
	d.underLoad(func() {
		for range crashes {
			d.awaitCalls()
			// The session kills its own process. PostgreSQL then ends all others, and recovers from
			// its log.
			_, err := d.db.Exec(`COPY (SELECT pg_backend_pid()) TO PROGRAM 'read pid; kill -KILL $pid'`)
			require.Error(t, err)
		}
		d.awaitCalls()
	})
	require.Positive(t, d.failures.Load(), "the crashes have interrupted no call")
}
