package raftnode

import (
	"bytes"
	"context"
	"fmt"
	"regexp"
	"runtime/debug"
	"sync"

	"github.com/palisade-go/palisade/internal/pebbleutil"
)

// Dragonboat panics on one of its workers if the log, a state machine or a file returns an error,
// and if one of its assertions fails. That would end the program that embeds this package. Instead,
// the Node fails: it records the first cause, sends and receives nothing more, and must be closed.
// Each worker is kept from ending the process in its own way:
//
//   - A step worker gets the error from logWriter, for a background write in its next step. It
//     panics, but Dragonboat recovers and ends the worker; see newEngineFS. The worker thus never
//     sends the acknowledgments that follow a write.
//   - An apply worker or snapshot worker never sees the error. The state machine and the log
//     report success and do nothing; see stateMachine and timedLog.
//   - A goroutine that sends a snapshot never sees an error either; see snapshotFile.
//   - If an apply or snapshot worker reaches Panicf anyway, it is blocked there forever; see
//     stopWorker. The Node cannot be closed completely then, and Close returns ErrAbandoned.

// failure holds the first error that a Node cannot continue from. It is safe for concurrent use.
// A nil failure never has an error.
type failure struct {
	cause     *pebbleutil.Latch
	abandoned *pebbleutil.Latch // set when a worker has been blocked forever
}

func newFailure() *failure {
	return &failure{cause: pebbleutil.NewLatch(), abandoned: pebbleutil.NewLatch()}
}

// set records err unless it is nil or the Node has already failed. It reports whether the Node has
// failed.
func (f *failure) set(err error) (failed bool) {
	if err != nil {
		f.cause.Set(err)
	}
	return f.err() != nil
}

func (f *failure) err() error {
	if f == nil {
		return nil
	}
	return f.cause.Err()
}

// Failure returns the error with which the Node has failed, or nil. It does not block.
func (n *Node) Failure() error { return n.cfg.failure.err() }

// watchFailure waits until ctx ends or the Node fails, which includes a failure in the background
// work of the log store. It then ends the pending requests and calls Config.OnFailure.
func (n *Node) watchFailure(ctx context.Context) {
	failure := n.cfg.failure
	logs := n.manager.logStore.Failure()
	select {
	case <-ctx.Done():
		return
	case <-failure.cause.Done():
	case <-logs.Done():
		failure.set(logs.Err())
	}
	n.cfg.OnFailure(failure.err())
	n.engine.cancel()
}

// checkSilentFailures looks for the failures that produce no error. It shares the timer of
// diskMonitor, so that an idle process wakes no more often.
func (n *Node) checkSilentFailures() {
	if n.cfg.CheckDir != nil {
		n.cfg.failure.set(n.cfg.CheckDir())
	}
	n.cfg.failure.set(n.steps.check(n.groups))
}

// nodesByCreator maps the ID of the goroutine that created a NodeHost to the *failure of its Node.
//
// Dragonboat has one logger per process, and Panicf does not know which NodeHost calls it. But
// NewNodeHost starts all the workers, and a goroutine's stack trace names its creator.
var nodesByCreator sync.Map

var (
	goroutineID = regexp.MustCompile(`^goroutine (\d+)`)
	creatorID   = regexp.MustCompile(`(?m)^created by .* in goroutine (\d+)$`)
)

// findID returns the goroutine ID that pattern finds in a stack trace, or "".
func findID(pattern *regexp.Regexp, stack []byte) string {
	if match := pattern.FindSubmatch(stack); match != nil {
		return string(match[1])
	}
	return ""
}

// adoptWorkers calls create on a new goroutine and waits for it. Until forget is called, a fatal
// error on any goroutine that create has started fails f.
func (f *failure) adoptWorkers(create func()) (forget func()) {
	creator := make(chan string)
	go func() {
		id := findID(goroutineID, debug.Stack())
		nodesByCreator.Store(id, f)
		create()
		creator <- id
	}()
	id := <-creator
	return func() { nodesByCreator.Delete(id) }
}

// stopWorker handles a fatal error of Dragonboat, just before the calling goroutine would panic. If
// that is a worker of a Node, stopWorker fails the Node. It returns only if the panic will be
// recovered or is not this package's concern:
//
//   - This package calls Dragonboat through pebbleutil.CatchPanic.
//   - Dragonboat recovers on a step worker.
//   - The program may have NodeHosts of its own.
//
// A worker cannot leave through runtime.Goexit, because Dragonboat would still wait for it.
func stopWorker(err error) {
	stack := debug.Stack()
	owner, ok := nodesByCreator.Load(findID(creatorID, stack))
	if !ok {
		return
	}
	f := owner.(*failure)
	f.set(fmt.Errorf("%w: %w", ErrEngine, err))
	if bytes.Contains(stack, []byte(".stepWorkerMain(")) {
		return
	}
	f.abandoned.Set(err)
	select {}
}
