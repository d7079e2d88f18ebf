package gossip

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
)

// Config configures a Gate. All fields are required. Its functions must not block for long.
type Config struct {
	Identity *datadir.Identity
	// Seeds are where the node looks for other processes.
	Seeds *Seeds
	// Bootstrap is the configuration with which the node would start a cluster.
	Bootstrap catalog.Bootstrap
	// Address is this node's own address.
	Address *Address
	// Endpoint dials the peers. It may be nil if the node never has any.
	Endpoint *netstream.Endpoint
	// Clocks provides this node's wall clock, and receives those of its peers.
	Clocks *clock.PeerClocks
	// RetryInterval is the delay after a failed exchange, and ExchangeInterval the delay
	// after a successful one.
	RetryInterval, ExchangeInterval time.Duration

	// OnCatalog receives the catalog of a trusted peer, which may be old or from another cluster.
	OnCatalog func(*catalog.Catalog)
	// OnRetire receives a decision to retire the store. It must stop the Gate.
	OnRetire func(catalog.Decision)
	// Offered returns the best catalog that OnCatalog has received, or nil.
	Offered func() *catalog.Catalog
	// OnChange is called when a peer's report or address changes.
	OnChange func()
	// OnDown is called with the time at which a peer's stream closed, once the peer refuses
	// a new one. It is called with the zero time when a later dial or exchange has any other
	// result. leadership.Failover uses this as evidence that a leader's process has exited.
	OnDown func(node catalog.NodeID, closed time.Time)
	// OnRejected is called, once the Gate has stopped, if this node's store is a copy. The code is
	// protocol.CodeDuplicateNode if another process runs it, and otherwise
	// protocol.CodeStaleDataDir or protocol.CodeDiverged.
	OnRejected func(*netstream.RejectedError)
	// Explain converts a rejection into the error that the Gate logs and reports.
	Explain func(*netstream.RejectedError) error
	Logger  *slog.Logger
}

// Gate exchanges reports and enforces admission for one node. It is safe for
// concurrent use.
type Gate struct {
	cfg    Config
	node   catalog.NodeID
	ctx    context.Context // canceled by Stop
	cancel context.CancelFunc
	wg     sync.WaitGroup

	logLimit *rate.Limiter // of the warnings that a peer can cause

	failure atomic.Pointer[netstream.RejectedError] // set by Fail

	previousAddress string      // this node's in the catalog with which the Gate began, or ""
	foundDown       atomic.Bool // see FoundDown

	mu        sync.RWMutex
	self      catalog.Report
	peers     map[catalog.NodeID]*peer
	published bool      // Publish has been called
	hadQuorum time.Time // when this node last had a quorum, or else started; see quorumLost
	// applicants holds the last request of each node that has a stream to this one. The spares are
	// among them.
	applicants map[catalog.NodeID]applicant
	found      findings

	receiving sync.RWMutex                                                       // held while raft handles a frame
	raft      func(stream *netstream.Stream, service string, frame []byte) error // nil while Raft is not running
}

// applicant is the report in a request, and the stream that has carried it.
type applicant struct {
	report catalog.Report
	stream *netstream.Stream
}

// New returns a Gate for a node with the given report. It contacts no peer until
// Publish is called.
func New(cfg Config, self catalog.Report) *Gate {
	g := &Gate{cfg: cfg, node: cfg.Identity.State().Node, self: self, peers: map[catalog.NodeID]*peer{}}
	g.hadQuorum = time.Now()
	listed, _ := cfg.Identity.State().Catalog.Member(g.node)
	g.previousAddress = listed.Address
	g.applicants = map[catalog.NodeID]applicant{}
	for _, seed := range cfg.Seeds.names {
		g.found.unanswered = append(g.found.unanswered, protocol.Peer{Address: seed})
	}
	g.logLimit = rate.NewLimiter(rate.Every(unreachableLogDelay), 1)
	g.ctx, g.cancel = context.WithCancel(context.Background())
	return g
}

// Stop permanently ends all traffic to and from this node. It does not block.
func (g *Gate) Stop() { g.cancel() }

// Fail is like Stop, but tells the cause to each peer that asks for a report. That needs no disk.
func (g *Gate) Fail(cause error) {
	// The transport limits the size of a reason in a handshake, and a report must be valid UTF-8.
	reason := strings.ToValidUTF8(fmt.Sprintf("%.400s", cause), "?")
	g.failure.Store(&netstream.RejectedError{Code: protocol.CodeStorageFailed, Reason: reason, Err: cause})
	g.Stop()
}

// Close stops the Gate and waits for its goroutines. It must not overlap Publish.
func (g *Gate) Close() {
	g.Stop()
	g.wg.Wait()
}
