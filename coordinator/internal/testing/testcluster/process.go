package testcluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	enginevfs "github.com/lni/vfs"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/clock"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/host"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/statemachine"
)

// A Process is one start of a node.
type Process struct {
	Node *Node
	// Address is the address of the process on the network.
	Address string
	// Env connects the process to its node and to the network. Before Open or Connect, a test
	// may set further fields, or wrap those that are set.
	Env hooks.Env

	// Open or Connect sets these fields.
	Coordinator *coordinator.Coordinator
	Controls    hooks.Controls

	// StorageFault is nil if there is none. It ends with the process.
	StorageFault atomic.Pointer[StorageFault]

	host   *memnet.Host // nil with TCP
	killed atomic.Bool
	synced *syncedLogs

	ctx    context.Context // canceled when the process has been closed or killed
	cancel context.CancelFunc

	writingBytes atomic.Int64 // in the running calls of onLogWrite
}

// A StorageFault makes some operations of a member fail with EIO.
type StorageFault struct {
	Name   string
	Fails  func(errorfs.Op) bool // may be nil
	Panics bool                  // the state machines panic
}

// NewProcess returns a process with the given network address. Start it with Open or Connect.
func (n *Node) NewProcess(address string) *Process {
	p := &Process{Node: n, Address: address, synced: newSyncedLogs(n.network.Monitor)}
	p.ctx, p.cancel = context.WithCancel(context.Background())
	p.Env = hooks.Env{
		Clock:          n,
		Wall:           n.wall,
		TokenClock:     n.tokenClock,
		Yield:          p.yield,
		Gauge:          n.freeBytes,
		MachineVersion: statemachine.CurrentVersion,
		FileSystems:    p.fileSystems(),
		OnApply:        p.onApply,
		OnLogWrite:     p.onLogWrite,
		OnLogSynced:    p.synced.observe,
		BeforeEntry:    p.beforeEntry,
		OnStep:         p.onStep,
		OnOpen:         func(c hooks.Controls) { p.Controls = c },
	}
	if n.network.Monitor.report != nil {
		p.Env.InterceptRaft = p.interceptRaft
	}
	if n.network.Network != nil {
		p.host = n.network.Host(address)
		p.host.WakeupDelay = n.networkWakeupDelay
		p.Env.Network = monitoredHost{p.host, n.network.Monitor}
	}
	return p
}

// Open starts the process as a member or spare. The monitor and the faults name it by node, so that
// replaces the random ID of an empty data directory.
func (p *Process) Open(node coordinator.NodeID, cfg member.Config) (err error) {
	p.Node.network.Monitor.observeStart(node, p.Address)
	if p.Node.Faults().OldBinary {
		p.Env.MachineVersion--
	}
	p.Env.Node = statemachine.NodeID(node)
	cfg.Name = cmp.Or(cfg.Name, fmt.Sprint("node-", node))
	p.Coordinator, err = member.Open(hooks.With(context.Background(), p.Env), cfg)
	return err
}

// Connect starts the process as a client.
func (p *Process) Connect(cfg coordinator.ClientConfig) (err error) {
	p.Coordinator, err = coordinator.Connect(hooks.With(context.Background(), p.Env), cfg)
	return err
}

// CheckCaughtUp returns nil if c is available and, on a member, its replicas vote and have caught
// up. Unlike Coordinator.Ready, it never passes because the cluster is down, and it fails again if
// the member loses its store.
func CheckCaughtUp(c *coordinator.Coordinator) error {
	if err := c.Available(); err != nil {
		return err
	}
	if m := c.Status().Member; m != nil {
		return cmp.Or(m.StorageErr, m.Err, m.CatchUpErr)
	}
	return nil
}

// Close stops the process gracefully.
func (p *Process) Close() error {
	defer p.cancel()
	p.observeDown()
	return p.ignoreStorageFault(p.Coordinator.Close())
}

// Kill ends the process without a message to its peers, and waits until it has stopped.
//
// Goroutines cannot be killed. Controls.Kill only asks them to stop, and they may send and write
// more while they do, which a crashed process could not. Kill discards what they send. To discard
// what they write, copy the disk first and restore it afterwards.
func (p *Process) Kill() error {
	p.Mute()
	go func() {
		<-p.Coordinator.Done()
		p.Node.changed.Broadcast() // blocked writes may now finish
	}()
	return p.ignoreStorageFault(p.Controls.Kill())
}

// Mute is the first step of Kill. It discards all that the process sends from now on.
func (p *Process) Mute() {
	p.observeDown()
	p.killed.Store(true)
	p.cancel()
	if p.host != nil {
		p.host.Mute()
	}
}

// Writing reports whether the process has log entries that have not reached its disk.
func (p *Process) Writing() bool { return p.writingBytes.Load() > 0 }

// observeDown tells the monitor that the peers of the process may suspect it from now on.
func (p *Process) observeDown() { p.Node.network.Monitor.observeDown(p.Address) }

// ignoreStorageFault filters the result of a stop, which may be the first to meet a storage fault.
func (p *Process) ignoreStorageFault(err error) error {
	if p.StorageFault.Load() != nil && errors.Is(err, syscall.EIO) {
		return nil
	}
	return err
}

// waitWhile blocks while blocked reports true, unless the process is killed.
func (p *Process) waitWhile(blocked func(Faults) bool) {
	for {
		changed := p.Node.changed.Next()
		if p.killed.Load() || !blocked(p.Node.Faults()) {
			return
		}
		<-changed
	}
}

// WaitResumed blocks while the process is paused.
func (p *Process) WaitResumed() { p.waitWhile(func(f Faults) bool { return f.Paused }) }

// yield implements hooks.Env.Yield. Close does not wait for it, so it returns when the process
// ends. Otherwise it could still be sleeping at the end of a bubble.
func (p *Process) yield() {
	if delay := p.Node.Faults().SchedulingDelay; delay > 0 {
		wait.Sleep(p.ctx, delay)
		return
	}
	runtime.Gosched()
}

// onLogWrite implements hooks.Env.OnLogWrite.
func (p *Process) onLogWrite(entryBytes int, syncs bool) {
	p.writingBytes.Add(int64(entryBytes))
	defer p.writingBytes.Add(-int64(entryBytes))
	time.Sleep(p.Node.channelWakeupDelay())
	if half := p.Node.Faults().WriteDelay / 2; syncs && half > 0 {
		time.Sleep(half + rand.N(half))
	}
	if rate := p.Node.Faults().LogBytesPerSecond; rate > 0 {
		time.Sleep(time.Duration(entryBytes) * time.Second / time.Duration(rate))
	}
	p.waitWhile(func(f Faults) bool { return f.Paused || f.LogStalled || f.DiskFull && entryBytes > 0 })
}

// onApply implements hooks.Env.OnApply.
func (p *Process) onApply(group, replica, last uint64) {
	p.synced.checkApplied(group, replica, last)
	p.waitWhile(func(f Faults) bool { return f.ApplyStalled })
}

// onStep implements hooks.Env.OnStep.
func (p *Process) onStep(step string) {
	p.waitWhile(func(f Faults) bool { return f.BlockedStep == step })
}

// beforeEntry implements hooks.Env.BeforeEntry.
func (p *Process) beforeEntry() {
	if f := p.StorageFault.Load(); f != nil && f.Panics {
		p.observeDown()
		panic(syscall.EIO)
	}
}

// fileSystems returns the file systems of the node's disk, with the storage fault of p.
func (p *Process) fileSystems() host.FileSystems {
	var systems host.FileSystems
	stores := vfs.FS(pebbleutil.PrivateFS)
	if clock.InBubble() {
		// A sync takes no virtual time and real files lose no writes, so it would only slow the
		// test down.
		stores = pebbleutil.NoSyncFS
		systems.Engine = pebbleutil.NoSyncDragonboatFS
	}
	if p.Node.Stores != nil {
		stores = p.Node.Stores
	}
	inject := errorfs.InjectorFunc(func(op errorfs.Op) error {
		if f := p.StorageFault.Load(); f != nil && f.Fails != nil && f.Fails(op) {
			p.observeDown()
			return syscall.EIO
		}
		return nil
	})
	systems.Log = errorfs.Wrap(stores, inject)
	systems.Engine = faultyDirFS{FS: cmp.Or(systems.Engine, enginevfs.Default), injector: inject}
	return systems
}

// faultyDirFS injects errors where Dragonboat opens a directory, as it does for each snapshot. An
// error in one of its files can block a worker forever, which a bubble does not allow. Package
// durability injects those.
type faultyDirFS struct {
	enginevfs.FS
	injector errorfs.Injector
}

func (f faultyDirFS) OpenDir(name string) (enginevfs.File, error) {
	if err := f.injector.MaybeError(errorfs.Op{Kind: errorfs.OpOpenDir, Path: name}); err != nil {
		return nil, err
	}
	return f.FS.OpenDir(name)
}
