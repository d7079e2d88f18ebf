package callstream

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	goleak.VerifyTestMain(m)
}

const (
	ownerAddress  = "owner:1"
	callerAddress = "caller:1"
	ownCluster    = catalog.ClusterID(7)
	largeBytes    = 1 << 20
)

var (
	target = Target{Service: "bank", Node: 1, Address: ownerAddress}
	large  = make([]byte, largeBytes)
	medium = large[:20_000]
)

// A pair is a caller and an owner. The owner's handler sleeps for the duration that a request has
// as its key. Its result is large for the method "large", medium for "medium", empty for "sink",
// and otherwise the argument.
type pair struct {
	*testing.T
	network       *memnet.Network
	owner, caller *Hub
	withdraw      func()
	runs          atomic.Int64
	overloads     atomic.Int64
	denied        atomic.Bool
}

func runPair(t *testing.T, test func(*pair)) {
	runPairWith(t, func(*testing.T) transport.TLS { return transport.Insecure }, test)
}

func runPairWith(t *testing.T, credentials func(*testing.T) transport.TLS, test func(*pair)) {
	synctest.Test(t, func(t *testing.T) {
		p := &pair{T: t, network: memnet.New(1)}
		tls := credentials(t)
		p.owner = p.newHub(ownerAddress, target.Node, tls)
		p.caller = p.newHub(callerAddress, 2, tls)
		p.withdraw, _ = p.owner.Offer(target.Service, p)
		test(p)
		time.Sleep(time.Hour) // for the handlers
		require.Zero(t, p.owner.accepted.used.Load(), "the budget has leaked")
		require.Zero(t, p.owner.reserve.used.Load(), "the reserve has leaked")
	})
}

func (p *pair) newHub(address string, node statemachine.NodeID, tls transport.TLS) *Hub {
	self := transport.Identity{Cluster: "bank", Node: uint64(node)}
	endpoint, err := netstream.New(p.Context(), netstream.Config{Identity: self, TLS: tls, Network: p.network.Host(address)})
	require.NoError(p, err)
	p.Cleanup(endpoint.Close)
	_, err = endpoint.Listen(p.Context(), address)
	require.NoError(p, err)
	h := NewHub(Config{Endpoint: endpoint, Node: node, Cluster: func() catalog.ClusterID { return ownCluster }})
	endpoint.Serve(func(r *netstream.Request) {
		if r.Service == protocol.ServiceCalls {
			h.Serve(r)
		} else if stream, err := r.Accept(nil); err == nil {
			_, _ = stream.Receive(0, nil)
		}
	})
	return h
}

func (p *pair) Admit(transport.Identity) error {
	if p.denied.Load() {
		return DeniedError("denied")
	}
	return nil
}

func (p *pair) Run(r Accepted) Answer {
	p.runs.Add(1)
	duration, _ := time.ParseDuration(r.Key)
	time.Sleep(duration)
	switch r.Method {
	case "large":
		return Answer{Status: StatusOK, Result: large}
	case "medium":
		return Answer{Status: StatusOK, Result: medium}
	case "sink":
		return Answer{Status: StatusOK}
	}
	return Answer{Status: StatusOK, Result: r.Argument}
}

func (p *pair) Overloaded(Accepted, error) { p.overloads.Add(1) }

// call returns the answer to a request. If there is none, that has StatusUnknown and the error's
// text.
func (p *pair) call(ctx context.Context, r Request) Answer {
	answer, err := p.caller.Call(ctx, target, r)
	if err != nil {
		return Answer{Status: StatusUnknown, Text: err.Error()}
	}
	return answer
}

func (p *pair) requireServed() {
	p.Helper()
	answer := p.call(p.Context(), Request{})
	require.Equal(p, StatusOK, answer.Status, answer.Text)
}

// start starts n calls. The result waits for them, and counts their statuses.
func (p *pair) start(ctx context.Context, n int, r Request) (wait func() map[Status]int) {
	statuses := make([]Status, n)
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() { statuses[i] = p.call(ctx, r).Status })
	}
	synctest.Wait()
	return func() map[Status]int {
		running.Wait()
		counts := map[Status]int{}
		for _, status := range statuses {
			counts[status]++
		}
		return counts
	}
}

func (p *pair) openStreams() int {
	synctest.Wait()
	p.owner.mu.Lock()
	defer p.owner.mu.Unlock()
	return p.owner.streams[transport.Identity{Cluster: "bank", Node: 2}]
}

func TestCall_SharesOneStream(t *testing.T) {
	runPair(t, func(p *pair) {
		const calls = 3 * maxFrameMessages
		var running sync.WaitGroup
		for i := range calls {
			running.Go(func() {
				argument := fmt.Append(nil, i)
				if i%100 == 0 {
					argument = bytes.Repeat(argument, smallBytes+1)
				}
				answer := p.call(p.Context(), Request{Key: fmt.Sprint(i%3, "s"), Argument: argument})
				assert.True(p, bytes.Equal(argument, answer.Result), "call %d: %s", i, answer.Text)
			})
		}
		running.Wait()
		require.EqualValues(p, calls, p.runs.Load())
		require.EqualValues(p, 1, p.network.Stats(callerAddress, ownerAddress).Dials)
	})
}

func TestCall_OtherProcessAtAddress(t *testing.T) {
	for name, credentials := range map[string]func(*testing.T) transport.TLS{
		"insecure": func(*testing.T) transport.TLS { return transport.Insecure },
		"same CA": func(t *testing.T) transport.TLS {
			return tlstest.NewCA(t).Issue(t, t.TempDir(), tlstest.CertSpec{Cluster: "bank", Member: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			runPairWith(t, credentials, func(p *pair) {
				requireRefused := func(to Target, text string) {
					answer, err := p.caller.Call(p.Context(), to, Request{})
					require.NoError(p, err)
					require.Equal(p, StatusNotOwner, answer.Status)
					require.Contains(p, answer.Text, text)
					require.Zero(p, p.runs.Load())
					time.Sleep(2 * redialInterval)
				}
				requireRefused(Target{Service: "bank", Node: 3, Address: ownerAddress}, "the owner is node 3")
				requireRefused(Target{Service: "other", Node: 1, Address: ownerAddress}, errNoService.Error())
				p.caller.cfg.Cluster = func() catalog.ClusterID { return ownCluster + 1 }
				requireRefused(target, "the caller is in cluster")

				p.owner.cfg.Cluster = func() catalog.ClusterID { return 0 }
				p.caller.cfg.Cluster = p.owner.cfg.Cluster
				requireRefused(target, "the caller is in cluster")
			})
		})
	}
}

func TestCall_TellsWhetherRequestWasSent(t *testing.T) {
	const calls = 3
	for name, end := range map[string]func(*pair, context.CancelFunc){
		"caller gives up": func(_ *pair, cancel context.CancelFunc) { cancel() },
		"stream breaks":   func(p *pair, _ context.CancelFunc) { p.network.Partition(callerAddress, ownerAddress) },
	} {
		t.Run(name, func(t *testing.T) {
			runPair(t, func(p *pair) {
				p.requireServed()
				p.network.BlackHole(callerAddress, ownerAddress)
				ctx, cancel := context.WithCancel(p.Context())
				defer cancel()
				wait := p.start(ctx, calls, Request{Argument: large}) // the first blocks the writer
				end(p, cancel)
				require.Equal(p, map[Status]int{StatusUnknown: 1, StatusNotOwner: calls - 1}, wait())

				p.network.HealAll()
				time.Sleep(time.Minute)
				require.LessOrEqual(p, p.runs.Load(), int64(2), "a refused call has run")
				p.requireServed()
			})
		})
	}
}

func TestCall_WaitsBrieflyForDial(t *testing.T) {
	runPair(t, func(p *pair) {
		p.network.BlackHole(callerAddress, ownerAddress)
		began := time.Now()
		require.Equal(p, refusal(errDialing), p.call(p.Context(), Request{}))
		require.Equal(p, dialWait, time.Since(began))
	})
}

func TestServe_BrokenStreamFreesItsAnswers(t *testing.T) {
	runPair(t, func(p *pair) {
		p.requireServed()
		p.network.BlackHole(ownerAddress, callerAddress)
		queued := p.start(p.Context(), 3, Request{Method: "large"})
		running := p.start(p.Context(), 1, Request{Method: "large", Key: "10m"})
		require.Equal(p, map[Status]int{StatusUnknown: 3}, queued())
		require.Equal(p, map[Status]int{StatusUnknown: 1}, running())
	})
}

func TestServe_LeavesStreamsForRaft(t *testing.T) {
	runPair(t, func(p *pair) {
		const services = 300 // more than netstream allows
		served := 0
		for i := range services {
			to := Target{Service: fmt.Sprint(i), Node: target.Node, Address: ownerAddress}
			withdraw, _ := p.owner.Offer(to.Service, p)
			defer withdraw()
			if answer, _ := p.caller.Call(p.Context(), to, Request{}); answer.Status == StatusOK {
				served++
			}
		}
		require.Equal(p, maxStreamsPerNode, served)
		stream, _, err := p.caller.cfg.Endpoint.Dial(p.Context(), ownerAddress, protocol.ServiceRaft, nil)
		require.NoError(p, err)
		stream.Close()
	})
}

func TestServe_DeniedPeerLosesItsStream(t *testing.T) {
	runPair(t, func(p *pair) {
		p.requireServed()
		p.denied.Store(true)
		for range 2 { // on the open stream, and then in a handshake
			require.Equal(p, StatusDenied, p.call(p.Context(), Request{}).Status)
			require.Zero(p, p.openStreams())
		}
		require.EqualValues(p, 1, p.runs.Load())
	})
}

// A request is on its way when the owner stops.
func TestWithdraw_LetsDialerCloseStream(t *testing.T) {
	const delay = time.Second
	for name, stop := range map[string]func(*pair){
		"withdraw": func(p *pair) { p.withdraw() },
		"Drain":    func(p *pair) { p.owner.Drain(p.Context()) },
	} {
		t.Run(name, func(t *testing.T) {
			runPair(t, func(p *pair) {
				p.requireServed()
				p.network.Delay(callerAddress, ownerAddress, delay, delay)
				wait := p.start(p.Context(), 1, Request{})
				began := time.Now()
				stop(p)
				require.Equal(p, 2*delay, time.Since(began), "the request, and then the end of the stream")
				require.Equal(p, map[Status]int{StatusOK: 1}, wait())

				p.network.HealAll()
				require.Contains(p, p.call(p.Context(), Request{}).Text, errNoService.Error())
			})
		})
	}
}

func TestWithdraw_DoesNotWaitForFrozenDialer(t *testing.T) {
	runPair(t, func(p *pair) {
		p.requireServed()
		p.network.Isolate(callerAddress)
		began := time.Now()
		p.withdraw()
		require.Equal(p, closeTimeout, time.Since(began))
	})
}

func TestCall_OutlastsCertificate(t *testing.T) {
	const lifetime = 10 * time.Minute
	var ca *tlstest.CA
	var dir string
	spec := tlstest.CertSpec{Cluster: "bank", Member: true}
	credentials := func(t *testing.T) transport.TLS {
		ca = tlstest.NewCA(t)
		dir = t.TempDir()
		expiring := spec
		expiring.NotAfter = time.Now().Add(lifetime)
		return ca.Issue(t, dir, expiring)
	}
	runPairWith(t, credentials, func(p *pair) {
		p.requireServed()
		ca.Issue(p, dir, spec)
		var waits []func() map[Status]int
		for range lifetime/time.Second + 10 {
			waits = append(waits, p.start(p.Context(), 1, Request{Key: "2s"}))
			time.Sleep(time.Second)
		}
		for _, wait := range waits {
			require.Equal(p, map[Status]int{StatusOK: 1}, wait())
		}
		require.Equal(p, 1, p.openStreams())
	})
}
