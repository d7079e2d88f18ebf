package relay

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/callerside/remote"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	sm "github.com/palisade-go/palisade/statemachine"
)

var validWelcome = marshal(wire.Welcome{Cluster: protocoltest.NewCluster(1).Config})

func TestConn_MatchesLocalReplica(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		var local recorder
		f.cluster.Hosts[2].Subscribe(1, victim.Owner(), &local)
		local.take()
		holder, try := acquire(1, key(1, 0)), acquire(3, key(1, 0))
		holder.Metadata, holder.RequestID, try.Wait = "\xfe\x00", "\xc3", false
		for _, command := range []sm.Command{holder, acquire(2, key(1, 0)), try, sm.Cancel{Seq: 2}, sm.Release{Seq: 1}, sm.CloseSession{}} {
			f.equal("events", []any{c.commit(command)}, local.take())
			want, err := f.host.Query(f.Context(), 1, protocol.Query{Key: &protocol.KeyQuery{Key: key(1, 0), MaxWaiters: 10}})
			f.must(err)
			f.equal("result", c.query(key(1, 0)), want)
		}
		f.cluster.SetLeader(3)
		f.equal("leader", c.take(), local.take())

		f.host.SetLag(time.Hour)
		c.Detach(1)
		c.Propose(1, nil, 0, nil)
		time.Sleep(time.Minute)
		f.equal("subscriptions", f.host.Subscribers(), 0)
		f.must(c.Err())
		f.wantIdle()
	})
}

func TestConn_PagedState(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		var commands []sm.Command
		for i := range statePageSize + 1 {
			commands = append(commands, acquire(i+1, key(1, i)))
		}
		for batch := range slices.Chunk(commands, sm.MaxEntryKeys) {
			c.commit(batch...)
		}
		f.equal("requests", f.cluster.Machine(1).RequestCount(victim.Owner()), statePageSize+1)
		for range 2 {
			var local recorder
			f.cluster.Hosts[2].Subscribe(1, victim.Owner(), &local)
			c.Attach(1)
			f.equal("state and leader", c.take(), local.take())
		}
	})
}

func TestConn_ExcessQueriesWaitAndCanBeCanceled(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		f.host.SetLag(time.Hour)
		ctx, cancel := context.WithCancel(f.Context())
		var wg sync.WaitGroup
		for range 2 * wire.MaxQueries {
			wg.Go(func() {
				if _, err := c.Query(ctx, 1, protocol.Query{Linearizable: true, Key: &protocol.KeyQuery{Key: "k"}}); !errors.Is(err, context.Canceled) {
					f.Errorf("Query = %v, want context.Canceled", err)
				}
			})
		}
		time.Sleep(time.Second)
		c.ask(protocol.Query{}) // checks bypass the queue
		cancel()
		wg.Wait()
		f.wantIdle()
	})
}

func TestDial_BadWelcome(t *testing.T) {
	for name, tc := range map[string]struct {
		welcome any
		err     string
	}{
		"refused":   {wire.Welcome{Error: "busy"}, "busy"},
		"cluster":   {wire.Welcome{}, "invalid cluster"},
		"malformed": {"welcome", "protocol violation"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				_, err := f.script(marshal(tc.welcome))
				f.contains(err, tc.err)
				f.equal("rejected", errors.Is(err, netstream.ErrRejected), false)
			})
		})
	}
}

func applied(seq uint64, group sm.GroupID) wire.Response {
	return wire.Response{Seq: seq, Group: group, Events: []wire.Event{{Applied: &sm.Applied{}}}}
}

func TestConn_BadResponseIsNotDelivered(t *testing.T) {
	for name, tc := range map[string]struct {
		frame []byte
		err   string
	}{
		"gap":               {marshal(applied(3, 1)), "got response 3, want 2"},
		"duplicate":         {marshal(applied(1, 1)), "got response 1, want 2"},
		"group":             {marshal(applied(2, 3)), "unknown group 3"},
		"event":             {marshal(wire.Response{Seq: 2, Group: 1, Events: []wire.Event{{}}}), "unknown event"},
		"malformed":         {[]byte{0xff}, "protocol violation"},
		"other_cluster":     {marshal(wire.Response{Seq: 2, Cluster: &protocoltest.NewCluster(2).Config}), "invalid cluster"},
		"other_group_count": {marshal(wire.Response{Seq: 2, Cluster: &protocoltest.NewSizedCluster(1, 3, 3).Config}), "invalid cluster"},
		"partial_state":     {marshal(wire.Response{Seq: 2, Group: 1, State: &sm.SessionState{Requests: make([]sm.RequestState, 1)}, More: true}), "EOF"},
		"empty_page":        {marshal(wire.Response{Seq: 2, Group: 1, State: &sm.SessionState{}, More: true}), "empty page"},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				conn, err := f.script(validWelcome, marshal(applied(1, 1)), tc.frame)
				f.must(err)
				var r recorder
				go conn.Run(r.sink, r.setCluster)
				_, err = conn.Query(f.Context(), 1, protocol.Query{})
				f.contains(err, tc.err)
				f.equal("calls", len(r.take()), 1)
			})
		})
	}
}

// FuzzConn checks that no response causes a panic or blocks a call forever.
func FuzzConn(f *testing.F) {
	full := testutil.Filled[wire.Response]()
	full.Cluster = nil // would end the connection
	f.Add(validWelcome, marshal(wire.Response{Seq: 1, Cluster: &protocoltest.NewCluster(1).Config}, wire.Response{Seq: 2, ID: 3, Admin: full.Admin}))
	f.Add(validWelcome, marshal(full, wire.Response{Seq: 2, Group: 1, State: full.State}))
	f.Add(validWelcome, marshal(wire.Response{Seq: 1, Group: 1, Events: full.Events}, wire.Response{Seq: 2, Group: 2, Leader: full.Leader}))
	f.Add(validWelcome, marshal(wire.Response{Seq: 1, ID: 1, Result: full.Result}, wire.Response{Seq: 2, ID: 2, Result: full.Result, More: true}))
	f.Fuzz(func(t *testing.T, first, second []byte) {
		run(t, func(f *fixture) {
			conn, err := f.script(first, second)
			if err != nil {
				return
			}
			go func() { _, _ = conn.Query(context.Background(), 1, protocol.Query{}) }()
			time.Sleep(time.Nanosecond)
			go func() { _, _ = conn.Query(context.Background(), 1, firstPage) }()
			time.Sleep(time.Nanosecond)
			go func() { _, _ = conn.Admin(context.Background(), protocol.AdminRequest{}) }()
			time.Sleep(time.Nanosecond)
			sinks := make([]recorder, conn.Cluster.Groups)
			conn.Run(func(g sm.GroupID) protocol.Sink { return &sinks[g-1] }, sinks[0].setCluster)
		})
	})
}

// mute dials a member that accepts the stream and sends empty frames, but no responses.
func (f *fixture) mute(serve func(*netstream.Stream)) *remote.Conn {
	f.cluster.Hosts[2].Listen(f, f.network, func(request *netstream.Request) {
		if stream, err := request.Accept(validWelcome); err == nil {
			serve(stream)
		}
	})
	conn, err := f.dial("app", 2, victim)
	f.must(err)
	go conn.Run(nil, nil)
	return conn
}

// check sends a linearizable read, and cancels it after a second.
func (f *fixture) check(conn *remote.Conn) error {
	ctx, cancel := context.WithTimeout(f.Context(), time.Second)
	defer cancel()
	_, err := conn.Query(ctx, 1, protocol.Query{Linearizable: true})
	return err
}

func TestConn_EndsIfCanceledReadIsNotAnswered(t *testing.T) {
	run(t, func(f *fixture) {
		conn := f.mute(drain)
		time.Sleep(time.Minute)
		f.must(conn.Err())
		for range 30 {
			_ = f.check(conn)
		}
		f.contains(conn.Err(), "not answering")
	})
}

func TestConn_StaysOpenWithoutQuorum(t *testing.T) {
	run(t, func(f *fixture) {
		c := f.connect(victim)
		f.host.SetLag(time.Hour)
		for range 100 {
			f.equal("error", f.check(c.Conn), context.DeadlineExceeded)
		}
		time.Sleep(time.Minute)
		f.must(c.Err())
	})
}

// Proposals are dropped, and other requests end the connection.
func TestConn_QueueIsBounded(t *testing.T) {
	run(t, func(f *fixture) {
		f.network.SetBuffer(protocol.MaxBatchBytes / 2) // so that no proposal leaves the queue
		var proposals atomic.Int32
		resume := make(chan struct{})
		conn := f.mute(func(stream *netstream.Stream) {
			<-resume
			for {
				if _, err := stream.Receive(wire.MaxRequestBytes, nil); err != nil {
					return
				}
				proposals.Add(1)
			}
		})
		batch := make([]byte, protocol.MaxBatchBytes)
		for range 1000 {
			conn.Propose(1, batch, 0, nil)
		}
		close(resume)
		synctest.Wait()
		f.must(conn.Err())
		f.equal("proposals within 16 MiB", proposals.Load(), int32(63))
		conn.Propose(1, batch, 0, nil)
		synctest.Wait()
		f.equal("proposals", proposals.Load(), int32(63+1))
	})
	run(t, func(f *fixture) {
		conn := f.mute(func(*netstream.Stream) { <-f.Context().Done() })
		for range 300_000 {
			conn.Detach(1)
		}
		f.contains(conn.Err(), "not reading")
	})
}

func TestConn_PagedStateIsBounded(t *testing.T) {
	testutil.Integration(t)
	run(t, func(f *fixture) {
		state := &sm.SessionState{Requests: make([]sm.RequestState, 1<<17)}
		var frames [][]byte
		for seq := range uint64(33) {
			frames = append(frames, marshal(wire.Response{Seq: seq + 1, Group: sm.GroupID(1 + seq%2), State: state, More: true}))
		}
		conn, err := f.script(validWelcome, frames...)
		f.must(err)
		conn.Run(nil, nil)
		f.contains(conn.Err(), "session state has more than")
	})
}
