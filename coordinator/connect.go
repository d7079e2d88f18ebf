package coordinator

import (
	"context"

	"github.com/palisade-go/palisade/coordinator/internal/bridge"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/setting"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// Connect starts a client: a process that takes locks through the members of a
// cluster, and needs neither a disk nor a listening port. Its locks have the same
// guarantees as a member's. If a member fails, the client switches to another and
// keeps its leases and queue positions. After a recovery it loses both, and continues
// in the new cluster; see [ErrClusterChanged].
//
// Connect does not wait for a connection. Calls that need one, such as Acquire and
// [Coordinator.WaitAvailable], wait for it. If the seeds reject the client, for example
// because of its certificate, those calls fail at once with an error that matches
// both [ErrPeerRejected] and [ErrUnavailable]. Once the client has connected, it
// treats a rejection like any other outage.
//
// Connect returns [ErrInvalid] if cfg is invalid; the error lists every problem.
// ctx applies only to the call. The caller must eventually call Coordinator.Run, Shutdown or Close.
func Connect(ctx context.Context, cfg ClientConfig) (*Coordinator, error) {
	if err := checkContext(ctx, "Connect"); err != nil {
		return nil, err
	}
	usesDefaultTTL := cfg.TTL == 0
	cfg = cfg.withDefaults()
	env := hooks.From(ctx)
	var check setting.Checker
	process := cfg.validate(ctx, &check)
	process.Admin = process.Admin && !env.NotAdmin
	cfg.validateCommon(&check, protocol.MinElectionTimeout, protocol.MaxTTL)
	if err := problems(check.Problems).err("Connect"); err != nil {
		return nil, err
	}

	c := newCoordinator(cfg, process, env)
	c.usesDefaultTTL = usesDefaultTTL
	self := transport.Identity{Cluster: cfg.Cluster, Client: process.Client, Admin: process.Admin}
	err := c.openEndpoint(ctx, cfg.TLS, self)
	if err == nil {
		err = c.start(nil, cfg.Seeds)
	}
	if err != nil {
		c.events.close()
		return nil, problems{err}.err("Connect")
	}
	c.events.notifyOpen(c)
	if c.env.OnOpen != nil {
		c.env.OnOpen(hooks.Controls{Kill: func() error { return c.close(skipGroups) }})
	}
	return c, nil
}

// opener implements bridge.Opener, here and in env.go.
type opener struct{}

func init() {
	bridge.DefaultOpener = bridge.Opener[ClientConfig, *Coordinator](opener{})
}

// OpenMember implements bridge.Opener. It differs from Connect in that the process has a host,
// from which it learns the cluster.
func (opener) OpenMember(ctx context.Context, cfg ClientConfig, m bridge.Member) (*Coordinator, error) {
	if err := checkContext(ctx, "Open"); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	check := setting.Checker{Problems: m.Problems}
	cfg.validateCommon(&check, m.ElectionTimeout, m.MaxTTL)
	if err := problems(check.Problems).err("Open"); err != nil {
		return nil, err
	}

	c := newCoordinator(cfg, statemachine.Process{Node: m.Node, Instance: m.Name}, hooks.From(ctx))
	c.configuredElection = m.ElectionTimeout
	c.configuredMaxTTL = m.MaxTTL
	c.development = m.Development
	err := c.openEndpoint(ctx, cfg.TLS, transport.Identity{Cluster: cfg.Cluster, Node: uint64(m.Node)})
	if err != nil {
		c.events.close()
		return nil, problems{err}.err("Open")
	}
	host, err := m.OpenHost(ctx, bridge.Process{Endpoint: c.endpoint, Logger: c.events.logger, Env: c.env, WrapRejection: c.peerRejectedError})
	if err == nil {
		err = c.start(host, nil)
	}
	if err != nil {
		if host == nil {
			c.closeEndpoint() // otherwise start has closed it, or is still doing so
		}
		c.events.close()
		return nil, &Error{"Open", "", OutcomeNotApplied, err}
	}
	c.events.notifyOpen(c)
	if c.env.OnOpen != nil {
		c.env.OnOpen(host.Controls(func() error { return c.close(skipGroups) }))
	}
	return c, nil
}
