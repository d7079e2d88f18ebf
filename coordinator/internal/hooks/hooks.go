// Package hooks lets tests replace a node's clock, network and file systems. The
// replacements reach Open or Connect through its context, which keeps test
// settings out of the public Config.
package hooks

import (
	"context"
	"runtime"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// Env holds a node's replaceable dependencies. Zero fields select the production
// behavior.
type Env struct {
	// Clock measures lease validity and expiry.
	Clock clock.Clock
	// Wall returns the wall-clock time, which is used only for display.
	Wall func() time.Time
	// TokenClock returns the wall-clock time from which a member raises token counters; see
	// clock.TokenAt. With a time before 2026, tokens start at 1.
	TokenClock func() time.Time
	// Yield replaces the call of runtime.Gosched with which a process measures its scheduling
	// delay. It may block, but Close does not wait for it.
	Yield func()
	// Scheduling measures Yield for all parts of the process. From sets it.
	Scheduling *clock.SchedulingMonitor
	// Network replaces TCP and DNS.
	Network netstream.Network
	// Node, if not zero, replaces the random ID of a member that has no store yet.
	Node statemachine.NodeID
	// NotAdmin makes a client with transport.Insecure an ordinary client instead of an
	// administrator.
	NotAdmin bool
	// ProtocolVersion is the version that the process announces. The default is protocol.Version.
	ProtocolVersion uint16
	// InterceptRaft is called in place of send for each frame of Raft messages or snapshot chunks
	// that a member sends to address. It lets a test inspect, drop or repeat single messages.
	InterceptRaft func(address, service string, frame []byte, send func([]byte) error) error
	// Lose selects the flow-control messages that are lost.
	Lose LoseFunc
	// SnapshotEntries is the number of log entries between snapshots.
	SnapshotEntries uint64
	// MachineVersion is the newest machine version that the node claims to support. The
	// default is statemachine.CurrentVersion. A higher one simulates a later release, next to
	// which a node with the default is an old binary.
	MachineVersion statemachine.Version
	// DisableLeaderBalancing stops the node from balancing leaders and from detecting that
	// it is slow. It still steps down when it closes or is low on disk space.
	DisableLeaderBalancing bool
	// LeadersPinned reports whether a test has chosen the leaders, so that the node must not
	// balance them.
	LeadersPinned func() bool
	// Gauge returns the free bytes on the file system that holds dir.
	Gauge func(dir string) (uint64, error)
	// FileSystems replaces a member's file systems. It must be nil or a host.FileSystems. That
	// type is not named here, because clients would then link Pebble and Dragonboat.
	FileSystems any
	// OnLogWrite is called each time that Raft is about to write to the log store. entryBytes is
	// the size of the new entries, if any. syncs is true if the write has entries, a snapshot, or a
	// new term or vote. The hook may block, which stalls the replicas as a slow disk does. Unlike
	// the methods of FileSystems, it is called with no mutex held, so blocking does not stop the
	// clock of a synctest bubble.
	OnLogWrite func(entryBytes int, syncs bool)
	// OnLogSynced is called with a replica's durable term and the end of its durable log, when it
	// starts and after each write. A value that has not changed may be 0. It must not block.
	OnLogSynced func(group, replica, term, last uint64)
	// OnApply is called after a replica has applied the entries up to last and delivered their
	// events. It may block, which stalls the apply loop.
	OnApply func(group, replica, last uint64)
	// BeforeEntry is called before a state machine applies an entry. It must not block, but may
	// panic as a faulty state machine would.
	BeforeEntry func()
	// OnChange is called after the process sees an entry of its session, a state copy or a
	// leader change, and when a route changes. It must not block.
	OnChange func()
	// OnStep is called before each step of a membership change, with a catalog.Action or
	// "update catalog". It may block, but Close waits for it.
	OnStep func(step string)
	// AfterStep is like OnStep, but is called once the step has succeeded.
	AfterStep func(step string)
	// OnOpen receives the node's Controls before Open or Connect returns.
	OnOpen func(Controls)
}

// A FlowMessage is a kind of flow-control message.
type FlowMessage string

// The flow-control messages.
const (
	CreditRequest FlowMessage = "request for credit"
	Credit        FlowMessage = "credit"
	// TruncationReport is the event that tells a remote session of dropped commands. It is lost
	// together with its connection.
	TruncationReport FlowMessage = "report of a truncation"
)

// A LoseFunc is called for each flow-control message, and returns true to lose it. It must not
// block.
type LoseFunc func(FlowMessage) bool

// Message reports whether to lose a message. A nil LoseFunc loses none.
func (lose LoseFunc) Message(kind FlowMessage) bool { return lose != nil && lose(kind) }

// Controls are test-only operations on an open node. A client has only Kill.
type Controls struct {
	// Kill simulates a crash: the node stops without closing its sessions or
	// transferring leadership.
	Kill func() error
	// Groups returns the number of groups, or 0 until the node has a catalog.
	Groups func() int
	// Group returns the key's group, starting at 1.
	Group func(key string) int
	// Leader returns the group's last known leader, or 0, and its term.
	Leader func(group int) (leader, term uint64)
	// Dump returns the local replica's state as text. Replicas at the same index
	// return the same text.
	Dump func(group int) (index uint64, dump string, err error)
	// CatchUp waits until the local replicas have applied every entry that was
	// committed before the call.
	CatchUp func(context.Context) error
	// TransferLeadership requests a leadership transfer without waiting for it.
	TransferLeadership func(group int, to uint64) error
	// Stats returns the local replica's counters.
	Stats func(group int) Stats
}

// Stats lets a test verify that an injected fault had the intended effect.
type Stats struct {
	LeaderChanges, EarlyCampaigns, ExpiriesProposed, SnapshotsInstalled, SnapshotsCreated uint64
}

type envKey struct{}

// With returns a context that carries env to Open.
func With(ctx context.Context, env Env) context.Context {
	return context.WithValue(ctx, envKey{}, env)
}

// From returns the Env in ctx, with defaults applied.
func From(ctx context.Context) Env {
	env, _ := ctx.Value(envKey{}).(Env)
	if env.Clock == nil {
		env.Clock = clock.System{}
	}
	if env.Wall == nil {
		env.Wall = time.Now
	}
	if env.TokenClock == nil {
		env.TokenClock = time.Now
	}
	if env.Yield == nil {
		env.Yield = runtime.Gosched
	}
	env.Scheduling = clock.NewSchedulingMonitor(env.Yield)
	if env.ProtocolVersion == 0 {
		env.ProtocolVersion = protocol.Version
	}
	if env.MachineVersion == 0 {
		env.MachineVersion = statemachine.CurrentVersion
	}
	if env.OnStep == nil {
		env.OnStep = func(string) {}
	}
	if env.AfterStep == nil {
		env.AfterStep = func(string) {}
	}
	if env.OnChange == nil {
		env.OnChange = func() {}
	}
	return env
}
