package coordinator

import (
	"cmp"
	"context"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/protocol/hostport"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// ClientConfig configures a client. Cluster, Seeds and TLS are required. For other
// fields, the zero value selects the default.
type ClientConfig struct {
	// Cluster is the cluster's name. It must match Config.Cluster on the members.
	Cluster string

	// Seeds lists the host:port of one or more members. A host name may resolve to
	// several members. The first member that responds supplies the addresses of the
	// others. The client returns to the seeds if it cannot reach those addresses.
	Seeds []string

	// TLS holds a client certificate; see transport.TLS. Any number of clients may share
	// one certificate. Use transport.Insecure if the members do.
	//
	// Membership changes require an admin certificate. With transport.Insecure, every
	// client is an administrator.
	TLS transport.TLS

	// Name identifies the application in Holder, Waiter and the members' logs. With TLS,
	// it defaults to the name in the certificate and cannot differ from it. With
	// transport.Insecure, the default is "anonymous".
	Name string

	// Instance distinguishes processes that have the same Name. It is for display
	// only and need not be unique: up to 128 printable ASCII characters, without
	// spaces. The default is the host name.
	Instance string

	// TTL, Limits, Logger and Observers are the same as in Config. TTL must be at least
	// 4 × the members' ElectionTimeout. Connect does not know that value, so it may
	// accept a TTL that makes acquires fail with ErrInvalid.
	TTL       time.Duration
	Limits    Limits
	Logger    *slog.Logger
	Observers []Observer
}

// Connect starts a client: a process that takes locks through the members of a
// cluster, and needs neither a disk nor a listening port. Its locks have the same
// guarantees as a member's. If a member fails, the client switches to another and
// keeps its leases and queue positions. After a [Recovery] it loses both, and continues
// in the new cluster; see [ErrClusterChanged].
//
// Connect does not wait for a connection. Calls that need one, such as Acquire and
// [Coordinator.WaitReady], wait for it. If the seeds reject the client, for example
// because of its certificate, those calls fail at once with an error that matches
// both [ErrPeerRejected] and [ErrUnavailable].
//
// Connect returns [ErrInvalid] if cfg is invalid; the error lists every problem.
// ctx applies only to the call. The caller must eventually call Shutdown or Close.
func Connect(ctx context.Context, cfg ClientConfig) (*Coordinator, error) {
	if err := checkContext(ctx, "Connect"); err != nil {
		return nil, err
	}
	common := Config{Cluster: cfg.Cluster, TTL: cfg.TTL, Limits: cfg.Limits, Logger: cfg.Logger, Observers: cfg.Observers}.withCommonDefaults()
	var p problems
	process, admin := cfg.validate(ctx, &p)
	common.validateCommon(&p, protocol.MinElectionTimeout)
	if err := p.err("Connect"); err != nil {
		return nil, err
	}

	c := newCoordinator(common, process, hooks.From(ctx))
	self := transport.Identity{Cluster: cfg.Cluster, Client: process.Client, Admin: admin}
	var dialer transport.StreamDialer
	tls, err := c.loadTLS(ctx, cfg.TLS, self)
	if err == nil {
		dialer, err = transport.NewDialer(self, tls, c.logger)
	}
	if c.env.Dialer != nil {
		dialer = c.env.Dialer(self)
	}
	if err == nil {
		err = c.start(nil, dialer, slices.Clone(cfg.Seeds))
	}
	if err != nil {
		c.events.close()
		return nil, problems{err}.err("Connect")
	}
	if c.env.OnOpen != nil {
		c.env.OnOpen(hooks.Controls{Kill: func() error { return c.close(false) }})
	}
	return c, nil
}

// validate checks the fields that Config does not have, and returns the client's
// names and whether it is an administrator.
func (c ClientConfig) validate(ctx context.Context, p *problems) (process statemachine.Process, admin bool) {
	if len(c.Seeds) == 0 {
		p.addf("Seeds is empty: list the host:port of at least one member")
	}
	for i, seed := range c.Seeds {
		if _, err := hostport.ParsePeer(seed); err != nil {
			p.addf("Seeds[%d]: address %q: %w", i, truncate(seed), err)
		}
	}
	certified, err := c.TLS.ClientIdentity(ctx, c.Cluster)
	if err != nil {
		*p = append(*p, err)
	}
	name := cmp.Or(c.Name, certified.Client, "anonymous")
	if _, err := transport.ClientURI(singleNodeCluster, name); err != nil {
		p.addf("Name: %w", err)
	} else if certified.Client != "" && name != certified.Client {
		p.addf("Name is %q, but the certificate names %q: use Instance to distinguish processes", name, certified.Client)
	}
	if !protocol.ValidInstance(c.Instance) {
		p.addf("Instance is %q: must be at most %d printable ASCII characters, without spaces", truncate(c.Instance), statemachine.MaxNameBytes)
	}
	if host, _ := os.Hostname(); c.Instance == "" && protocol.ValidInstance(host) {
		c.Instance = host
	}
	return statemachine.Process{Client: name, Instance: c.Instance}, certified.Admin || c.TLS.IsInsecure()
}
