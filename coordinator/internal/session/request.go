package session

import (
	"time"

	"github.com/palisade-go/palisade/statemachine"
)

// phase is where a request is; see the package comment.
type phase uint8

const (
	asked phase = iota + 1
	queued
	held
	leaving
)

// ending is the command that ends a request.
type ending uint8

const (
	cancel ending = iota + 1
	release
)

// request is one acquire on its way, up to the end of its lease. One without
// a ref has no caller: the hub found it in the group and gives it back. There
// can be a million leases, so what only some phases need is behind a pointer.
type request struct {
	ref Ref
	seq statemachine.Seq
	// after is the last seq that was given before the call; of a leaving request,
	// before its end was asked for. So it tells which came first (rule 7).
	after statemachine.Seq
	ttl   time.Duration
	// ask is what was asked for, for asking again. A lease is not asked for
	// again: of it, it is nil.
	ask   *Request
	phase phase
	by    ending // of a leaving request
	// late says that what is being given back came too late, and that the
	// caller still waits for something better.
	late bool
	// early says that this node handed the key on to the request by itself (rule
	// 8): the group may still have it in line.
	early bool
	// behind says that the group may still have the one who handed the key on, and
	// gone that it has nothing of this one any more. The end is confirmed after both:
	// whoever hears of it may rely on the key being free.
	behind, gone bool
}

// last returns the command that ends a leaving request.
func (r *request) last() statemachine.Command {
	if r.by == release {
		return statemachine.Release{Seq: r.seq}
	}
	return statemachine.Cancel{Seq: r.seq}
}

// Request is what a caller wants; see statemachine.Acquire.
type Request struct {
	Claims     []statemachine.Claim
	Wait       bool
	TTL        time.Duration
	MaxHold    time.Duration
	RequestID  string
	Metadata   string
	MaxWaiters uint64
}

func (a Request) command(seq statemachine.Seq) statemachine.Acquire {
	return statemachine.Acquire{
		Seq: seq, Claims: a.Claims, Wait: a.Wait, TTL: a.TTL, MaxHold: a.MaxHold,
		RequestID: a.RequestID, Metadata: a.Metadata, MaxWaiters: a.MaxWaiters,
	}
}
