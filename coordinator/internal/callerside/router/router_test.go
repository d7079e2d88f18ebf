package router

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/session"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/relay"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	sm "github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

const election = time.Second // of a protocoltest.Cluster

const ttl = 15 * time.Second

// fixture is a Router with three members. It checks the route of group 1.
type fixture struct {
	*testing.T
	*protocoltest.Cluster
	network   *memnet.Network
	listeners map[sm.NodeID]*netstream.Endpoint
	servers   map[sm.NodeID]*relay.Server
	self      transport.Identity
	router    *Router
	sinks     [64]sink
	batch     sm.BatchNumber
	log       testutil.Buffer

	maxConnections int // of the members that start later

	scheduling, memberScheduling *clock.SchedulingMonitor // may be nil

	dials, streams, changes atomic.Int64
	holdsLease              atomic.Bool
	replaced                atomic.Bool // OnFatal has reported ErrClusterChanged
}

type sink struct{ applied, installed, failed, resends atomic.Int64 }

func (s *sink) Applied(sm.Index, []sm.Event) { s.applied.Add(1) }
func (s *sink) Failed(sm.BatchNumber, int)   { s.failed.Add(1) }
func (s *sink) Resend()                      { s.resends.Add(1) }
func (s *sink) Installed(sm.SessionState)    { s.installed.Add(1) }
func (s *sink) Leader(protocol.LeaderInfo)   {}

// run runs test in a synctest bubble, which fails if goroutines leak. It then checks
// that Close returns at once and leaves no connection.
func run(t *testing.T, test func(*fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{
			T: t, Cluster: protocoltest.NewCluster(1), network: memnet.New(1), listeners: map[sm.NodeID]*netstream.Endpoint{},
			servers: map[sm.NodeID]*relay.Server{}, self: transport.Identity{Cluster: protocoltest.ClusterName, Client: "app"},
		}
		f.maxConnections = 100
		f.network.SetLookup(lookupHost)
		f.restart(1, 2, 3)
		test(f)
		start := time.Now()
		f.router.Close()
		equal(f, "duration of Close", time.Since(start), 0)
		f.network.HealAll()
		sleep(0)
		equal(f, "open streams", f.streams.Load(), 0)
		equal(f, "cluster replaced", f.replaced.Load(), false)
	})
}

// runBoth runs test on a client and on a member. Both start at node 1.
func runBoth(t *testing.T, test func(*fixture)) {
	for name, self := range map[string]transport.Identity{"client": {Client: "app"}, "member": {Node: 1}} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.self.Client, f.self.Node = self.Client, self.Node
				f.start("n1:1")
				equal(f, "member", f.serving(), 1)
				test(f)
			})
		})
	}
}

func equal[T comparable](f *fixture, name string, got, want T) {
	f.Helper()
	if got != want {
		f.Fatalf("%s = %v, want %v", name, got, want)
	}
}

func (f *fixture) is(err, want error) {
	f.Helper()
	if !errors.Is(err, want) {
		f.Fatalf("error = %v, want %v", err, want)
	}
}

func sleep(d time.Duration) {
	synctest.Sleep(d)
}

func (f *fixture) kill(ids ...sm.NodeID) {
	for _, id := range ids {
		if l := f.listeners[id]; l != nil {
			l.Close()
		}
	}
}

func (f *fixture) freeze(id sm.NodeID) { f.network.BlackHole(protocoltest.Address(id), "self") }

func (f *fixture) lagAll(d time.Duration) {
	for _, h := range f.Hosts {
		h.SetLag(d)
	}
}

func (f *fixture) restart(ids ...sm.NodeID) {
	f.kill(ids...)
	for _, id := range ids {
		server := relay.NewServer(f.Hosts[id], f.Config, relay.Limits{MaxConnections: f.maxConnections, MaxSessions: 1, MaxBytes: 1 << 30, MaxWatches: 100}, slog.New(slog.DiscardHandler))
		server.Scheduling = f.memberScheduling
		f.servers[id] = server
		f.Cleanup(server.Stop)
		f.listeners[id] = f.Hosts[id].Listen(f, f.network, func(r *netstream.Request) {
			f.streams.Add(1)
			defer f.streams.Add(-1)
			server.Serve(r)
		})
	}
}

// countingHost counts its dials, including those that fail.
type countingHost struct {
	*memnet.Host
	dials *atomic.Int64
}

func (h countingHost) Dial(ctx context.Context, address string) (net.Conn, error) {
	h.dials.Add(1)
	return h.Host.Dial(ctx, address)
}

func lookupHost(ctx context.Context, _, host string) ([]string, error) {
	switch host {
	case "all":
		return []string{"n1", "n2", "n3"}, nil
	case "unknown":
		return nil, errors.New("no such host")
	case "slow":
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return []string{host}, nil
}

func (f *fixture) newSink(_ protocol.Cluster, rt *Route) Sink { return &f.sinks[rt.Group-1] }

func (f *fixture) start(seeds ...string) {
	endpoint, err := netstream.New(f.Context(), netstream.Config{
		Identity: f.self, TLS: transport.Insecure, Network: countingHost{f.network.Host("self"), &f.dials},
	})
	f.is(err, nil)
	f.Cleanup(endpoint.Close)
	cfg := Config{
		Process:  sm.Process{Node: sm.NodeID(f.self.Node), Client: f.self.Client},
		Endpoint: endpoint, Seeds: seeds, Logger: slog.New(slog.NewTextHandler(io.MultiWriter(f.Output(), &f.log), nil)),
		NewSink:    f.newSink,
		Scheduling: f.scheduling,
		OnChange:   func() { f.changes.Add(1) },
		TTL:        ttl, HoldsLease: f.holdsLease.Load,
		OnFatal: func(err error) { f.replaced.Store(errors.Is(err, protocol.ErrClusterChanged)) },
	}
	if h := f.Hosts[cfg.Process.Node]; h != nil {
		cfg.Local = h
	}
	f.router = New(cfg)
	f.Cleanup(f.router.Close)
	f.router.Start()
	sleep(0)
}

func (f *fixture) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(f.Context(), d)
	f.Cleanup(cancel)
	return ctx
}

func (f *fixture) route() *Route {
	f.Helper()
	equal(f, "connected", f.router.Connected(), true)
	return f.router.routes[0]
}

// retry makes a proposal as a session does after a timeout.
func (f *fixture) retry() { f.route().Propose(session.Send{Timeout: election, Retry: true}) }

// serving checks that the route is available, commits a proposal and delivers its events.
// It returns the member in use.
func (f *fixture) serving() sm.NodeID {
	f.Helper()
	sleep(0)
	s := f.route().Status()
	equal(f, "available", s.Available, true)
	f.route().Propose(session.Send{Timeout: election}) // the first call opens session 1
	sleep(0)
	f.batch++
	data, err := sm.AppendBatch(nil, sm.Batch{Session: 1, Owner: f.router.cfg.Secret.Owner(), Number: f.batch})
	f.is(err, nil)
	applied, proposals := f.sinks[0].applied.Load(), f.Hosts[s.Via].Proposals.Load()
	f.route().Propose(session.Send{Data: data, Timeout: election})
	sleep(0)
	equal(f, "proposals", f.Hosts[s.Via].Proposals.Load(), proposals+1)
	equal(f, "events delivered", f.sinks[0].applied.Load() > applied, true)
	return s.Via
}

// keepBusy proposes enough batches for the route to dial the leader.
func (f *fixture) keepBusy() {
	sleep(0)
	for range maxBatches {
		f.propose()
	}
}

// wantQuiet checks that the Router neither checks nor dials.
func (f *fixture) wantQuiet() {
	f.Helper()
	count := func() int64 { return f.dials.Load() + f.checks() }
	before := count()
	sleep(time.Minute)
	f.serving()
	equal(f, "checks and dials", count()-before, 0)
}

func TestRouter_SkipsBadSeeds(t *testing.T) {
	for _, seeds := range []string{"all:1", "n1:1,n2:1,n3:1", "unknown:1,slow:1,n3:1"} {
		t.Run(seeds, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.kill(1)
				f.freeze(2)
				f.start(strings.Split(seeds, ",")...)
				f.is(f.router.WaitConnected(f.within(seedStagger+1)), nil)
				equal(f, "member", f.serving(), 3)
			})
		})
	}
}

func TestRouter_RetriesSeedsWithBackoff(t *testing.T) {
	run(t, func(f *fixture) {
		f.kill(1)
		f.start("n1:1")
		f.is(f.router.WaitConnected(f.within(time.Minute)), context.DeadlineExceeded)
		f.is(f.router.Peers()[0].Err, netstream.ErrUnreachable)
		equal(f, "at most 70 dials", f.dials.Load() <= 70, true)
		f.restart(1)
		f.is(f.router.WaitConnected(f.within(2*time.Second)), nil)
		f.serving()
	})
}

func TestRouter_WarnsOnlyOfLastingFailures(t *testing.T) {
	run(t, func(f *fixture) {
		warnings := func() int { return strings.Count(f.log.String(), `WARN msg="cannot reach member"`) }
		outage := func(d time.Duration) {
			f.kill(1, 2, 3)
			sleep(d)
			f.restart(1, 2, 3)
			sleep(time.Minute)
			f.serving()
		}

		f.kill(1, 2, 3)
		f.start("all:1")
		outage(time.Second)
		equal(f, "warnings after a start before the members", warnings(), 0)

		// The client does not dial all members again after the first restart.
		outage(unreachableLogDelay / 2)
		outage(unreachableLogDelay / 2)
		equal(f, "warnings after two restarts", warnings(), 0)

		outage(3 * unreachableLogDelay)
		equal(f, "warnings after a long outage", warnings(), 3)
		outage(3 * unreachableLogDelay)
		equal(f, "warnings after another", warnings(), 6)
	})
}

func TestRouter_ReportsOnlyCurrentErrors(t *testing.T) {
	run(t, func(f *fixture) {
		failures := func() (n int) {
			for _, p := range f.router.Peers() {
				if p.Err != nil {
					n++
				}
			}
			return n
		}
		f.start("all:1")
		f.serving()

		f.kill(1, 2, 3)
		for id, host := range f.Hosts {
			f.listeners[id] = host.Listen(f, f.network, func(r *netstream.Request) {
				relay.Refuse(r, protocol.OutageError{Problem: "data is lost"})
			})
		}
		sleep(2 * time.Minute)
		for range 90 {
			sleep(time.Second)
			equal(f, "errors of members and seeds during the outage", failures(), 6)
		}

		// The client needs only one member, and stops dialing the others.
		f.restart(1)
		sleep(10 * election)
		equal(f, "member", f.serving(), 1)
		equal(f, "diagnoses after the outage", failures(), 0)
		equal(f, "peers", len(f.router.Peers()), 3)

		// Other errors say nothing about the quorum, so only their age ends them.
		f.kill(1, 2, 3)
		sleep(10 * election)
		f.restart(1)
		sleep(10 * election)
		equal(f, "recent errors", failures(), 2)
		f.restart(2, 3)
		sleep(2 * time.Minute)
		equal(f, "old errors", failures(), 0)
	})
}

func TestRouter_RejectedIfHalfTheSeedsReject(t *testing.T) {
	run(t, func(f *fixture) {
		f.self.Cluster = "other"
		f.kill(2)
		f.kill(3)
		f.start("all:1")
		f.is(f.router.WaitConnected(f.within(time.Minute)), context.DeadlineExceeded)
		f.restart(2)
		f.is(f.router.WaitConnected(f.within(time.Minute)), ErrRejected)
		equal(f, "peers", len(f.router.Peers()), 3)
		equal(f, "warnings", strings.Count(f.log.String(), "WARN"), 2)
		for _, p := range f.router.Peers()[:2] {
			equal(f, "error names the cause", strings.Contains(p.Err.Error(), "cluster name mismatch"), true)
		}
	})
}

func TestRouter_UsesSeedsIfAdvertisedAddressesFail(t *testing.T) {
	run(t, func(f *fixture) {
		for id := range f.Config.Members {
			f.Config.Members[id] = "internal:1"
		}
		f.start("all:1")
		for range 5 {
			id := f.serving()
			f.kill(id)
			sleep(2 * election)
			f.serving()
			f.restart(id)
		}
	})
}

// A member that is connected and votes may still be unable to serve.
func TestRouter_UsesSeedsIfConnectedMajorityLags(t *testing.T) {
	run(t, func(f *fixture) {
		f.Config.Members[3] = "internal:1"
		f.kill(3)
		f.start("all:1")
		f.restart(3)
		f.Hosts[1].SetLag(time.Hour)
		f.Hosts[2].SetLag(time.Hour)
		f.retry()
		sleep(protocol.ResponseTimeout(election) + election)
		equal(f, "member", f.serving(), 3)
	})
}

func TestRouter_ResolvesUnusedSeeds(t *testing.T) {
	run(t, func(f *fixture) {
		for id := range f.Config.Members {
			f.Config.Members[id] = "internal:1"
		}
		f.start("n1:1", "n2:1", "n3:1")
		id := f.serving()
		f.network.SetLookup(failLookup)
		f.kill(id)
		sleep(2 * election)
		equal(f, "switched", f.serving() != id, true)
	})
}

// The name of a new member appears only when that member starts.
func TestRouter_ResolvesMemberAgainAfterChange(t *testing.T) {
	run(t, func(f *fixture) {
		f.network.SetLookup(func(ctx context.Context, from, host string) ([]string, error) {
			if host != "n1" {
				return failLookup(ctx, from, host)
			}
			return []string{host}, nil
		})
		f.start("n1:1")
		f.network.SetLookup(nil)
		f.place(nodes{1, 2, 3})
		f.network.SetLookup(failLookup)
		f.kill(1)
		f.propose()
		equal(f, "switched", f.serving() != 1, true)
	})
}

func failLookup(context.Context, string, string) ([]string, error) {
	return nil, errors.New("no such host")
}

func TestRouter_DetectsLostEntries(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("all:1")
		f.serving()
		f.rebuild(protocoltest.NewCluster(1))
		sleep(election)
		f.router.Close()
		equal(f, "cluster replaced", f.replaced.Swap(false), true)
	})
}

func TestRouter_IgnoresMemberOfOlderCluster(t *testing.T) {
	run(t, func(f *fixture) {
		f.Cluster = protocoltest.NewCluster(2)
		f.restart(2, 3)
		f.start("n2:1")
		f.keepBusy()
		sleep(time.Minute)
		equal(f, "member", f.serving(), 2)
		equal(f, "error names the cause", strings.Contains(f.router.Peers()[0].Err.Error(), "of generation 1, but"), true)
	})
}

func TestRoute_HealthyRouteIsNotChecked(t *testing.T) {
	runBoth(t, (*fixture).wantQuiet)
}

func TestRoute_ClientFollowsLeaderOfUsedGroups(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("n2:1")
		equal(f, "member", f.serving(), 2)
		equal(f, "resends", f.sinks[0].resends.Load(), 0)
		for _, leader := range []sm.NodeID{1, 3} {
			f.SetLeader(leader)
			f.keepBusy()
			sleep(election / 10)
			equal(f, "member", f.serving(), leader)
			equal(f, "leader", f.route().Status().Leader, leader)
		}
		equal(f, "member of the unused group", f.router.routes[1].Status().Via, 2)
		equal(f, "subscriptions at the old leader", f.Hosts[1].Subscribers(), 0)
		f.wantQuiet()
	})
}

func TestRoute_ClientFailsOver(t *testing.T) {
	for name, tc := range map[string]struct {
		fault func(*fixture)
		limit time.Duration
	}{
		"crash":       {func(f *fixture) { f.kill(1); f.propose() }, 0},
		"freeze":      {func(f *fixture) { f.freeze(1); f.retry() }, election / 5},
		"freeze_idle": {func(f *fixture) { f.freeze(1) }, (10 + maxDeferral) * election},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.start("n1:1")
				tc.fault(f)
				sleep(tc.limit)
				equal(f, "switched", f.serving() != 1, true)
				equal(f, "resends", f.sinks[0].resends.Load(), 1)
			})
		})
	}
}

// The proposal follows the attach on the same connection, so it need not wait for the answer.
func TestRoute_ResendsAtSwitch(t *testing.T) {
	run(t, func(f *fixture) {
		const roundTrip = 200 * time.Millisecond
		f.start("n1:1")
		f.serving()
		f.kill(3)
		f.network.Delay("self", protocoltest.Address(2), roundTrip, roundTrip)
		f.kill(1)
		for f.route().Status().Via == 1 {
			sleep(roundTrip / 10)
		}
		equal(f, "resends at the switch", f.sinks[0].resends.Load(), 1)
		sleep(2 * roundTrip)
		equal(f, "resends after the answer to the attach", f.sinks[0].resends.Load(), 1)
		f.network.HealAll() // run expects the member to see the disconnection at once
		sleep(roundTrip)
	})
}

func TestRoute_LeavesLaggingMemberAndReturns(t *testing.T) {
	for name, trigger := range map[string]func(*fixture){
		"proposal": func(f *fixture) {
			f.retry()
			sleep(election)
			equal(f, "failure reported", f.sinks[0].failed.Load() == 1, f.self.Node != 0)
		},
		"query": func(f *fixture) {
			_, err := f.route().Query(f.within(2*election), protocol.Query{Linearizable: true})
			f.is(err, nil)
		},
	} {
		t.Run(name, func(t *testing.T) {
			runBoth(t, func(f *fixture) {
				resends := f.sinks[0].resends.Load()
				f.Hosts[1].SetLag(2 * election)
				trigger(f)
				equal(f, "switched", f.serving() != 1, true)
				sleep(time.Minute)
				f.Hosts[1].SetLag(0)
				sleep(9 * election)
				equal(f, "member", f.serving(), 1)
				equal(f, "local", f.route().Local(), f.self.Node == 1)
				equal(f, "switches", f.route().Status().Switches, 2)
				equal(f, "resends", f.sinks[0].resends.Load(), resends+2)
				f.wantQuiet()
			})
		})
	}
}

func TestRoute_LowDisk(t *testing.T) {
	runBoth(t, func(f *fixture) {
		setLow := func(low ...bool) {
			for id, h := range f.Hosts {
				h.LowDisk.Store(low[id-1])
			}
			f.serving()
			_ = f.route().Accepting()
			sleep(10 * election)
		}
		setLow(true, true, false)
		equal(f, "member", f.serving(), 3)
		f.is(f.route().Accepting(), nil)

		setLow(true, true, true)
		equal(f, "member", f.serving(), 3) // leases can still be renewed
		f.is(f.route().Accepting(), protocol.ErrDiskSpace)

		setLow(false, true, true)
		equal(f, "member", f.serving(), 1)
		f.is(f.route().Accepting(), nil)
		f.wantQuiet()
	})
}

// A client learns of low disk space from any response, and of its end only from a later one.
func TestRoute_LowDiskOfSoleMemberEnds(t *testing.T) {
	run(t, func(f *fixture) {
		f.Cluster = protocoltest.NewSizedCluster(1, 1, 1)
		f.restart(1)
		f.start("n1:1")
		f.Hosts[1].LowDisk.Store(true)
		f.serving()
		f.Hosts[1].LowDisk.Store(false)
		f.is(f.route().Accepting(), protocol.ErrDiskSpace)
		sleep(election)
		f.is(f.route().Accepting(), nil)
	})
}

func TestRoute_Availability(t *testing.T) {
	runBoth(t, func(f *fixture) {
		f.router.routes[1].SetWaiting(true, false)
		timeout, changes := protocol.ResponseTimeout(election), f.changes.Load()
		f.lagAll(timeout + election)
		f.SetLeader(0)
		sleep(timeout - 1)
		equal(f, "available during an election", f.route().Status().Available, true)
		sleep(1)
		equal(f, "available", f.route().Status().Available, false)
		equal(f, "changes", f.changes.Load(), changes+int64(f.Config.Groups))

		_, err := f.route().Query(f.Context(), protocol.Query{Linearizable: true})
		f.is(err, nil)
		equal(f, "available after a slow read", f.route().Status().Available, true)
		sleep(timeout + election)
		equal(f, "available while checks still fail", f.route().Status().Available, false)

		f.lagAll(0)
		f.SetLeader(1)
		sleep(timeout + election)
		equal(f, "member", f.serving(), 1)
		equal(f, "switches", f.route().Status().Switches, 0)
	})
}

func TestRoute_CloseEndsQuery(t *testing.T) {
	runBoth(t, func(f *fixture) {
		f.lagAll(time.Hour)
		f.freeze(2)
		time.AfterFunc(time.Minute, f.router.Close)
		start := time.Now()
		_, err := f.route().Query(f.Context(), protocol.Query{Linearizable: true})
		equal(f, "failed", err != nil, true)
		equal(f, "duration", time.Since(start), time.Minute)
	})
}

func TestRoute_ChecksOnlyWhileWatching(t *testing.T) {
	runBoth(t, func(f *fixture) {
		ctx := f.within(20 * election)
		go func() {
			_, _ = f.route().Query(ctx, protocol.Query{Key: &protocol.KeyQuery{Key: "key", Unchanged: protocol.Key{}.Digest()}})
		}()
		sleep(10 * election)
		equal(f, "switches", f.route().Status().Switches, 0)
		f.Hosts[1].SetLag(time.Hour)
		sleep(5 * election)
		equal(f, "uses the lagging member", f.route().Status().Via == 1, false)

		f.Hosts[1].SetLag(0)
		sleep(30 * election)
		reads := f.Hosts[1].Reads.Load()
		sleep(30 * election)
		equal(f, "checks after the watch", f.Hosts[1].Reads.Load(), reads)
	})
}

func (f *fixture) checks() int64 {
	return f.Hosts[1].Reads.Load() + f.Hosts[2].Reads.Load() + f.Hosts[3].Reads.Load()
}

func TestRouter_BacksOffFromFullMembers(t *testing.T) {
	run(t, func(f *fixture) {
		f.maxConnections = 0
		f.restart(1, 2)
		f.SetLeader(1)
		f.start("n2:1")
		sleep(time.Minute)
		f.is(f.router.Peers()[0].Err, protocol.ErrOverQuota)
		equal(f, "at most 6 dials", f.dials.Load() <= 6, true)

		f.maxConnections = 100
		f.restart(2)
		f.is(f.router.WaitConnected(f.within(maxOverloadDelay)), nil)
		f.keepBusy()
		sleep(protocol.ResponseTimeout(election)) // the leader refuses the dials of one check
		f.wantQuiet()
	})
}

func TestRouter_LearnsOnlyOfRelevantChanges(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("n1:1")
		version := f.router.latest.Load().Version
		f.update(func(*protocol.Cluster) {})
		equal(f, "version", f.router.latest.Load().Version, version)
		f.update(func(c *protocol.Cluster) { c.Members[3] = "moved:1" })
		equal(f, "version", f.router.latest.Load().Version, version+2)
	})
}

func TestRoute_ResendsAfterElection(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("n1:1")
		f.propose()
		f.SetLeader(2)
		sleep(0)
		equal(f, "resends", f.sinks[0].resends.Load(), 1)
	})
}

func TestRouter_StandbyPassesOverDeadMember(t *testing.T) {
	for range 10 { // the order is random
		run(t, func(f *fixture) {
			f.kill(2)
			f.start("n1:1")
			for range renewalsPerStandby {
				f.route().Propose(session.Send{Attempt: 1, Renewal: true, Delay: ttl / 100})
				f.route().SetWaiting(false, false)
				sleep(ttl / 4)
			}
			equal(f, "connections", f.router.Connections(), 2)
		})
	}
}

// G5: only a renewal waits, and the process makes the same calls as a group's goroutine does.
func TestRoute_RenewalLeavesFrozenMemberInTime(t *testing.T) {
	run(t, func(f *fixture) {
		f.start("n1:1")
		f.freeze(1)
		validUntil := time.Now().Add(protocol.MinTTL(election) * 65 / 100)
		for attempt := 1; time.Until(validUntil) > election/2; attempt++ {
			f.route().Propose(session.Send{Attempt: attempt, Retry: attempt > 1, Renewal: true, Timeout: election / 2, Validity: time.Until(validUntil)})
			f.route().SetWaiting(false, true)
			sleep(election / 2)
		}
		equal(f, "has left", f.route().Status().Via != 1, true)
	})
}

func TestRouter_ClientWaitsForStarvedMembers(t *testing.T) {
	run(t, func(f *fixture) {
		f.scheduling = clock.NewSchedulingMonitor(func() {})
		f.memberScheduling = clock.NewSchedulingMonitor(func() {})
		f.restart(1, 2, 3)
		f.start("n1:1")
		f.memberScheduling.SetPeerDelay(election)
		f.serving()
		equal(f, "election timeout", f.route().ElectionTimeout(), clock.CommitTime(election))

		f.lagAll(3 * election)
		before := f.checks()
		_, err := f.route().Query(f.Context(), protocol.Query{Linearizable: true})
		f.is(err, nil)
		equal(f, "reads, including checks", f.checks()-before, 1)
	})
}

func TestRouter_ClientConnectsToStarvedMembers(t *testing.T) {
	run(t, func(f *fixture) {
		f.scheduling = clock.NewSchedulingMonitor(func() {})
		f.memberScheduling = clock.NewSchedulingMonitor(func() {})
		f.memberScheduling.SetPeerDelay(clock.MaxSchedulingDelay)
		f.restart(1, 2, 3)
		lag := 2 * protocol.ResponseTimeout(election)
		f.lagAll(lag)
		f.network.Delay("n1:1", "self", election/4, election/4)
		f.start("n1:1")
		for !f.router.Connected() {
			sleep(election / 100)
		}
		equal(f, "delay before the first response", f.scheduling.PeerDelay(), clock.MaxSchedulingDelay)
		f.kill(1)
		_, err := f.route().Query(f.within(10*lag), protocol.Query{Linearizable: true})
		f.is(err, nil)
	})
}

func TestRouter_MemberKeepsDelayFromPings(t *testing.T) {
	run(t, func(f *fixture) {
		f.self = transport.Identity{Cluster: protocoltest.ClusterName, Node: 1}
		f.scheduling = clock.NewSchedulingMonitor(func() {})
		f.start("n1:1")
		f.router.setPeerDelay(election)
		equal(f, "delay", f.scheduling.PeerDelay(), 0)
	})
}

func TestRouter_FoundDown(t *testing.T) {
	reject := func(r *netstream.Request) { r.Reject(netstream.CodeCertificate, "unknown authority") }
	for name, tc := range map[string]struct {
		want   bool
		change func(*fixture)
	}{
		"all refuse":    {true, func(*fixture) {}},
		"one times out": {true, func(f *fixture) { f.network.Isolate("n1:1") }},
		"all time out":  {false, func(f *fixture) { f.network.Isolate("self") }},
		"one rejects":   {false, func(f *fixture) { f.Hosts[1].Listen(f, f.network, reject) }},
		"one accepts":   {false, func(f *fixture) { f.restart(3) }},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.kill(1, 2, 3)
				tc.change(f)
				f.start("all:1")
				sleep(time.Minute)
				equal(f, "found down", f.router.FoundDown(), tc.want)
			})
		})
	}
}
