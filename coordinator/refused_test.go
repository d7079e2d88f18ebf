package coordinator

import (
	"context"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/session"
	"github.com/palisade-go/palisade/statemachine"
)

// Who was refused may ask for something else at once: what he asked for before
// does not count against Limits.Requests any more.
func TestARefusedRequestIsGoneWhenItsCallerHearsOfIt(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	c, err := Open(ctx, Config{Dir: t.TempDir(), Groups: 1})
	require.NoError(t, err)
	require.NoError(t, c.Close(), "so that the group's goroutine touches nothing")

	g, o := c.groups[0], c.newOwnership(&request{})
	// Its group stands at the answer until the caller takes it, and goes on after
	// the caller, as there is one processor.
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	cl := &call{ref: c.newRef(), group: g, owner: o, out: make(chan answer)}
	o.opened(cl)
	g.calls[cl.ref] = cl
	go g.refused(session.Rejected{Ref: cl.ref, Reason: statemachine.RejectedQueueFull})
	runtime.Gosched()
	failure := (<-cl.out).failure
	require.ErrorIs(t, c.giveUp(&request{}, o, failure.outcome, failure.err), ErrQueueFull)
	require.True(t, o.isGone())
}
