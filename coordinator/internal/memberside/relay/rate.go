package relay

import (
	"context"
	"runtime"
	"time"

	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator/internal/memberside/fair"
	"github.com/palisade-go/palisade/coordinator/internal/policy"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/statemachine"
)

const (
	// allowanceBurst is the number of small requests that a connection may send at once, in addition to
	// those for each group; see newAllowance.
	allowanceBurst = 256

	// The limit on a tenant's small requests beyond the allowances of its connections.
	excessPerSecond = 5000
	excessBurst     = 500

	// The limit on the time for a tenant's large reads, for each slot of Server.evaluating; see chargeRead.
	readTimePerSecond = 80 * time.Millisecond
	readTimeBurst     = readTimePerSecond
)

// rates holds the rate limiters that the connections of one tenant share. Each is full after a second.
type rates struct {
	users    int           // guarded by Server.mu
	excess   *rate.Limiter // see limitExcess
	readTime *rate.Limiter // in nanoseconds; see chargeRead

	// Each of these allows policy.Policy.MaxRate. They are separate because reads wait and acquires do
	// not. With one limiter, waiting reads would reserve all of it, and every acquire would be denied.
	acquires *rate.Limiter
	reads    *rate.Limiter
	nextRead *fair.Semaphore // held by the read that waits for the limiter; see limitRead
}

// holdRates returns the limiters of a tenant. The caller must call release when its connection ends.
func (s *Server) holdRates(tenant fair.Tenant) (_ *rates, release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rates[tenant]
	if r == nil {
		r = &rates{
			excess:   rate.NewLimiter(excessPerSecond, excessBurst),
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
// Lowering a limiter's burst leaves it full, but raising it adds no tokens. holdRates therefore starts
// with the highest rate, so that a new tenant may send a second's worth at once.
func applyRate(l *rate.Limiter, p *policy.Policy) bool {
	if p == nil || p.MaxRate == 0 {
		return false
	}
	l.SetLimit(rate.Limit(p.MaxRate))
	l.SetBurst(p.MaxRate)
	return true
}

// limitAcquires replaces each Acquire beyond the rate of p with a Deny, and reports whether there was one.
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
// repeat a read that times out after 3 seconds. They would reserve 20 seconds in every 3. No read would
// succeed any more, even long after they had stopped.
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

// chargeRead records the time that a large result took to build, and waits until the tenant is within its
// limit again. The connection evaluates no other read meanwhile.
//
// A flood of acquires waits for commits, but a flood of List calls waits for nothing. It would keep a
// processor busy with pages and another with their garbage, and each step of each commit would wait for one.
func (c *serverConn) chargeRead(elapsed time.Duration) {
	_ = c.rates.readTime.WaitN(c.ctx, int(min(elapsed, readTimeBurst))) // fails only if the connection is closed
}

// newAllowance returns the limit on the pings, checks and other small requests of a connection that are
// not charged to its tenant.
//
// The burst is for connecting and for failovers, when all processes of a tenant send such requests at
// once and their leases depend on it. The rate is multiplied by the tenant's connections, which can be
// thousands. So it is only that of a process's renewals, which the member must serve in any case.
func newAllowance(cluster protocol.Cluster) *rate.Limiter {
	const burstPerGroup = 4 // to check and attach, twice
	interval := cluster.ElectionTimeout / time.Duration(cluster.Groups)
	return rate.NewLimiter(rate.Every(interval), allowanceBurst+burstPerGroup*cluster.Groups)
}

// limitExcess is called by the reader after a small request, or one that was refused. No other limit
// keeps a peer from sending those as fast as the reader can run. Beyond the allowance, the reader
// waits for the tenant's limiter, and the transport makes the peer wait too. A member never waits.
func (c *serverConn) limitExcess() {
	if c.tenant.Member == 0 && !c.allowance.Allow() {
		// An error means that the connection is closed, which readLoop notices.
		_ = c.rates.excess.Wait(c.ctx)
	}
}
