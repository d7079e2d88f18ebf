//go:build unix

package main

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/transport"
	"github.com/palisade-go/palisade/transport/certs"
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

	deposited   [accountCount]atomic.Int64
	calls       atomic.Int64
	failures    atomic.Int64 // of requests whose callers did not disconnect
	lastFailure atomic.Pointer[answer]
	disconnects atomic.Int64
}

func deploy(t *testing.T) *deployment {
	db, dsn := newDatabase(t)
	d := &deployment{T: t, db: db, client: http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: callers}}}
	certDir := t.TempDir()
	_, err := certs.Ensure(certDir, certs.Request{Cluster: "accounts", Member: true})
	require.NoError(t, err)
	files := certs.Files(certDir, transport.Identity{Member: true})
	addrs := testutil.ReserveAddrs(t, 6)
	seeds, apiAddrs := addrs[:3], addrs[3:]
	for i, addr := range apiAddrs {
		p := &process{addr: addr, env: []string{
			serviceVariable + "=1", "DATABASE_URL=" + dsn, "API_ADDR=" + addr,
			"PALISADE_CLUSTER=accounts", "PALISADE_DIR=" + t.TempDir(), "PALISADE_STORAGE=persistent",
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
	d.awaitEvenShares()
	return d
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
func (d *deployment) post(ctx context.Context, p *process, path string, c call) answer {
	body, _ := json.Marshal(c)
	request, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+p.addr+path, bytes.NewReader(body))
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

// awaitEvenShares waits until every process serves its share.
func (d *deployment) awaitEvenShares() {
	samples := map[int]string{} // an account of each partition
	set := newService(nil, &store{count: partitionCount}).set
	for i := range accountCount {
		samples[set.Of(fmt.Sprint(i))] = fmt.Sprint(i)
	}
	require.Len(d, samples, partitionCount)
	testutil.Poll(d, "even shares", func() bool {
		total := 0
		for _, p := range d.processes {
			served := 0
			for _, account := range samples {
				if d.post(d.Context(), p, "/forwarded", call{Account: account}).status == http.StatusOK {
					served++
				}
			}
			if served < partitionCount/len(d.processes) {
				return false
			}
			total += served
		}
		return total == partitionCount
	})
}

// send sends c to a process that is in service.
func (d *deployment) send(ctx context.Context, random *rand.Rand, c call) answer {
	for {
		p := d.processes[random.IntN(len(d.processes))]
		if p.inService.TryRLock() {
			defer p.inService.RUnlock()
			return d.post(ctx, p, "/calls", c)
		}
	}
}

// deposit sends one deposit until it succeeds. One caller in 100 disconnects the first time.
func (d *deployment) deposit(random *rand.Rand) {
	const maxDisconnectDelay = 5 * time.Millisecond
	account := random.IntN(accountCount)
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

	stored, err := readBalances(d.Context(), d.db)
	require.NoError(d, err)
	for i := range accountCount {
		account := fmt.Sprint(i)
		want := d.deposited[i].Load()
		require.Equal(d, want, stored[account], account)
		require.Equal(d, answer{http.StatusOK, fmt.Sprint(want)}, d.post(d.Context(), d.processes[0], "/calls", call{Account: account}))
	}
	d.Logf("%d calls, %d failed requests, %d disconnects", d.calls.Load(), d.failures.Load(), d.disconnects.Load())
}

// fences returns the sum of all fences, which changes when any partition loads.
func (d *deployment) fences() (sum string) {
	require.NoError(d, d.db.QueryRow(`SELECT sum(token)::text FROM palisade_fence`).Scan(&sum))
	return sum
}

func TestService_Disconnects(t *testing.T) {
	d := deploy(t)
	before := d.fences()
	d.underLoad(func() {
		testutil.Poll(t, "20 disconnects", func() bool { return d.disconnects.Load() >= 20 })
	})
	require.Equal(t, before, d.fences(), "a partition has loaded again")
	require.Zero(t, d.failures.Load(), d.lastFailure.Load())
}

func TestService_RollingRestarts(t *testing.T) {
	d := deploy(t)
	d.underLoad(func() {
		for range testutil.ByTier(1, 1, 5) {
			for _, p := range d.processes {
				p.inService.Lock()
				d.signal(p, syscall.SIGTERM)
				require.NoError(t, p.cmd.Wait())
				d.start(p)
				d.awaitEvenShares()
				p.inService.Unlock()
			}
		}
	})
	require.Zero(t, d.failures.Load(), d.lastFailure.Load())
}

func TestService_KillAndPause(t *testing.T) {
	d := deploy(t)
	d.underLoad(func() {
		for round := range testutil.ByTier(1, 1, 3) {
			testutil.Poll(t, "load", func() bool { return d.calls.Load() > accountCount })
			killed := d.processes[round]
			d.signal(killed, syscall.SIGKILL)
			killed.inService.Lock()
			require.Error(t, killed.cmd.Wait())
			d.start(killed)
			d.awaitEvenShares()
			killed.inService.Unlock()

			paused := d.processes[(round+1)%len(d.processes)]
			before := d.fences()
			d.signal(paused, syscall.SIGSTOP)
			testutil.Poll(t, "a new owner", func() bool { return d.fences() != before })
			d.signal(paused, syscall.SIGCONT)
			d.awaitEvenShares()
		}
	})
	require.Positive(t, d.failures.Load(), "the faults have interrupted no call")
}
