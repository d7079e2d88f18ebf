package relay

import (
	"context"
	"runtime"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

const (
	// allowanceBurst is the number of small requests that a connection may send at once, in
	// addition to those for each group; see newAllowance.
	allowanceBurst = 256

	// The limit on a tenant's small requests beyond the allowances of its connections.
	excessPerSecond = 5000
	excessBurst     = 500

	// The limit on a tenant's batches without acquires beyond the allowances of its sessions.
	excessBatchesPerSecond = 1000
	excessBatchesBurst     = 500
	// Paused connections resume at multiples of resumePeriod. If their batches were evenly spaced,
	// each would need its own Raft messages and syncs.
	resumePeriod = 100 * time.Millisecond

	// The parts of a batchAllowance.
	batchesPerRequest   = 3 // to confirm its use, to renew it on demand, and to end it
	renewalsPerElection = 2 // twice what protocol.MinTTL needs
	renewalBurst        = 8 // for the batches that are sent again during a failover

	// The limit on the time for a tenant's large reads, for each slot of Server.evaluating; see
	// chargeRead.
	readTimePerSecond = 80 * time.Millisecond
	readTimeBurst     = readTimePerSecond
)

// rates holds the rate limiters that the connections of one tenant share. Each is full after a
// second.
type rates struct {
	users    int           // guarded by Server.mu
	excess   *rate.Limiter // see limitExcess
	batches  *rate.Limiter // see batchAllowance
	readTime *rate.Limiter // in nanoseconds; see chargeRead

	// Each of these allows policy.Policy.MaxRate. They are separate because reads wait and acquires
	// do not. With one limiter, waiting reads would reserve all of it, and every acquire would be
	// denied.
	acquires *rate.Limiter
	reads    *rate.Limiter
	nextRead *fair.Semaphore // held by the read that waits for the limiter; see limitRead
}

// holdRates returns the limiters of a tenant. The caller must call release when its connection
// ends.
func (s *Server) holdRates(tenant fair.Tenant) (_ *rates, release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rates[tenant]
	if r == nil {
		r = &rates{
			excess:   rate.NewLimiter(excessPerSecond, excessBurst),
			batches:  rate.NewLimiter(excessBatchesPerSecond, excessBatchesBurst),
			readTime: rate.NewLimiter(readTimeRate(), int(readTimeBurst)),
			acquires: rate.NewLimiter(policy.HighestRate, policy.HighestRate),
			reads:    rate.NewLimiter(policy.HighestRate, policy.HighestRate),
			nextRead: fair.NewSemaphore(1),
		}
		s.rates[tenant] = r
	}
	r.users++
	leave := func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		r.users--
		if r.users == 0 {
			delete(s.rates, tenant)
		}
	}
	// Keep the limiters until they are full again, or a tenant could refill them by reconnecting.
	return r, func() { time.AfterFunc(time.Second, leave) }
}

// applyRate sets l to the rate of p. It returns false if p has none.
//
// Lowering a limiter's burst leaves it full, but raising it adds no tokens. holdRates therefore
// starts with the highest rate, so that a new tenant may send a second's worth at once.
func applyRate(l *rate.Limiter, p *policy.Policy) bool {
	if p == nil || p.MaxRate == 0 {
		return false
	}
	l.SetLimit(rate.Limit(p.MaxRate))
	l.SetBurst(p.MaxRate)
	return true
}

// limitAcquires replaces each Acquire beyond the rate of p with a Deny, and reports whether there
// was one.
//
// The batch cannot wait instead. It also renews the session, and later batches cannot pass it. A
// process that started a TTL's worth of acquires at once would lose all its leases.
func (r *rates) limitAcquires(p *policy.Policy, commands []statemachine.Command) (changed bool) {
	if !applyRate(r.acquires, p) {
		return false
	}
	denial := statemachine.Denial{Right: statemachine.RightRate, Limit: int64(p.MaxRate)}
	for i, c := range commands {
		if a, ok := c.(statemachine.Acquire); ok && !r.acquires.Allow() {
			commands[i] = statemachine.Deny{Seq: a.Seq, Denial: denial}
			changed = true
		}
	}
	return changed
}

// limitRead waits until the rate of the connection's policy allows another read, or ctx ends.
//
// Only one read of a tenant waits for the limiter at a time, because that refunds a canceled
// reservation only if no later one exists. Suppose that the rate is 1, and that 20 processes each
// repeat a read that times out after 3 seconds. They would reserve 20 seconds in every 3. No read
// would succeed any more, even long after they had stopped.
func (c *serverConn) limitRead(ctx context.Context) error {
	if !applyRate(c.rates.reads, c.policy.Load()) {
		return nil
	}
	if err := c.rates.nextRead.Acquire(ctx, c.tenant); err != nil {
		return err
	}
	defer c.rates.nextRead.Release()
	return c.rates.reads.Wait(ctx)
}

func readTimeRate() rate.Limit {
	return rate.Limit(readTimePerSecond) * rate.Limit(evaluationSlots(runtime.GOMAXPROCS(0)))
}

// chargeRead records the time that a large result took to build, and waits until the tenant is
// within its limit again. The connection evaluates no other read meanwhile.
//
// A flood of acquires waits for commits, but a flood of List calls waits for nothing. It would keep
// a processor busy with pages and another with their garbage, and each step of each commit would
// wait for one.
func (c *serverConn) chargeRead(elapsed time.Duration) {
	_ = c.rates.readTime.WaitN(c.ctx, int(min(elapsed, readTimeBurst))) // fails only if the connection is closed
}

// newAllowance returns the limit on the pings, checks and other small requests of a connection that
// are not charged to its tenant.
//
// The burst is for connecting and for failovers, when all processes of a tenant send such requests
// at once and their leases depend on it. The rate is multiplied by the tenant's connections, which
// can be thousands. So it is only that of a process's renewals, which the member must serve in any
// case.
func newAllowance(cluster protocol.Cluster) *rate.Limiter {
	const burstPerGroup = 4 // to check and attach, twice
	interval := cluster.ElectionTimeout / time.Duration(cluster.Groups)
	return rate.NewLimiter(rate.Every(interval), allowanceBurst+burstPerGroup*cluster.Groups)
}

// limitExcess is called by the reader after a small request, or one that was refused. No other
// limit keeps a peer from sending those as fast as the reader can run. Beyond the allowance, the
// reader waits for the tenant's limiter, and the transport makes the peer wait too. A member never
// waits.
func (c *serverConn) limitExcess() {
	if c.tenant.Member == 0 && !c.allowance.Allow() {
		// An error means that the connection is closed, which readLoop notices.
		_ = c.rates.excess.Wait(c.ctx)
	}
}

// A batchAllowance counts the batches without acquires that a connection may send to one group
// before they are charged to its tenant. It is safe for concurrent use. The window is not enough:
//
//  1. A tenant sends empty batches, or cancels of unknown requests, on thousands of connections.
//     No quota or policy applies to those.
//  2. Its window grows until commits reach the target latency, as it should for useful work.
//  3. Every commit of every other tenant now takes over an eighth of an election timeout.
//
// A fixed rate for each tenant would limit its releases and the number of its holders, and one for
// each connection would grow with their number. So the allowance follows from the requests that the
// group has granted or queued for the session.
type batchAllowance struct {
	mu       sync.Mutex
	requests int           // the session's leases and waiters
	newest   token.Token   // of those requests
	balance  int           // the batches that are left, apart from renewals
	opened   bool          // the peer has asked to open a session
	renewals *rate.Limiter // applies only while the session has requests
}

// batchAllowance returns the connection's allowance for a group. Only the reader may call it.
func (c *serverConn) batchAllowance(group statemachine.GroupID) *batchAllowance {
	a := c.batchAllowances[group]
	if a == nil {
		period := c.s.cluster.ElectionTimeout / renewalsPerElection
		a = &batchAllowance{renewals: rate.NewLimiter(rate.Every(period), renewalBurst)}
		c.batchAllowances[group] = a
	}
	return a
}

// addOpen allows the first request to open a session.
func (a *batchAllowance) addOpen() {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.opened {
		a.opened = true
		a.addLocked(1)
	}
}

// install records the number of the session's requests. Only an increase adds to the balance, so
// that a peer gains nothing by attaching again and again.
func (a *batchAllowance) install(requests int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.setRequestsLocked(requests)
}

// observe counts the requests that begin or end with events.
func (a *batchAllowance) observe(events []statemachine.Event) {
	a.mu.Lock()
	defer a.mu.Unlock()
	requests := a.requests
	for _, e := range events {
		var t token.Token
		switch e := e.(type) {
		case statemachine.Granted:
			t = e.Token
		case statemachine.Queued:
			t = e.Token
		case statemachine.Ended:
			requests--
		}
		if t > a.newest { // the grant of a waiter repeats its token
			a.newest = t
			requests++
		}
		a.setRequestsLocked(max(0, requests))
	}
}

func (a *batchAllowance) setRequestsLocked(requests int) {
	added := max(0, requests-a.requests)
	a.requests = requests
	a.addLocked(added * batchesPerRequest)
}

// addLocked adds to the balance, up to what the present requests may need. Otherwise a connection
// could save up for a flood.
func (a *batchAllowance) addLocked(batches int) {
	a.balance = min(a.balance+batches, a.requests*batchesPerRequest+renewalBurst)
}

func (a *batchAllowance) hasRequests() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.requests > 0
}

// take uses up the allowance for one batch, and reports whether there was any.
func (a *batchAllowance) take() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.requests > 0 && a.renewals.Allow() {
		return true
	}
	if a.balance == 0 {
		return false
	}
	a.balance--
	return true
}

// admitBatch charges a batch without acquires, and reports whether it may be submitted. The reader
// must then wait for pause, which makes the peer wait too.
//
// A connection with a lease is never paused. Suppose that a tenant's processes call LookupRequest
// faster than its limit allows. Their renewals would wait behind those calls, and they would lose
// their leases. The excess batches are ignored instead, and the process sends them again later.
func (c *serverConn) admitBatch(a *batchAllowance) (admitted bool, pause time.Duration) {
	if c.tenant.Member != 0 || a.take() {
		return true, 0
	}
	for _, other := range c.batchAllowances {
		if other.hasRequests() {
			return c.rates.batches.Allow(), 0
		}
	}
	pause = c.rates.batches.Reserve().Delay()
	if pause == 0 {
		return true, 0
	}
	now := time.Now()
	resume := now.Add(pause + resumePeriod).Truncate(resumePeriod)
	return true, resume.Sub(now)
}
