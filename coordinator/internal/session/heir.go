package session

import (
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/token"
)

// heir is a request of this node that is next in line for a key once the one
// ahead of it, which is of this node too, has come to an end.
type heir struct {
	request *request
	lease   statemachine.LeaseID
	token   token.Token
}

// follow notes who stands directly behind whom. If that one was given back while
// this one was on its way into line, it is its turn already.
func (h *Session) follow(e statemachine.Queued) {
	r, ahead := h.bySeq[e.Lease.Seq], h.bySeq[e.Predecessor]
	if r == nil || r.phase != queued || ahead == nil {
		return
	}
	h.heirs[e.Predecessor] = &heir{r, e.Lease, e.Token}
	if ahead.phase == leaving && (ahead.by == release || ahead.early) {
		h.handOn(e.Predecessor)
	}
}

// handOn grants the key of a lease that was given back to the next in line, if
// that is known to be of this node (rule 8). It is still in line, so its window is
// open. A limit would count from the batch that the lease's record names, and there
// is none yet.
func (h *Session) handOn(from statemachine.Seq) {
	next := h.heirs[from]
	delete(h.heirs, from)
	if next == nil {
		return
	}
	r := next.request
	// Its place may have ended, or it was asked again.
	if h.bySeq[next.lease.Seq] != r || r.phase != queued || r.ask.MaxHold != 0 {
		return
	}
	r.phase, r.ask, r.early, r.behind = held, nil, true, true
	h.handed[from] = append(h.handed[from], r)
	h.leases++
	h.keeper.Hold(r.seq, r.ttl, 0, 0)
	h.say(Granted{Ref: r.ref, Lease: next.lease, Token: next.token, Handoff: true})
}

// passed notes that the group has nothing left of the one who handed the key on to
// these. There are several if it had to be told so more than once.
func (h *Session) passed(handed []*request) {
	for _, r := range handed {
		r.behind = false
		if r.gone {
			h.over(r)
		}
	}
}
