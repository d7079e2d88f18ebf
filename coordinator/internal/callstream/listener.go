package callstream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/transport"
)

const (
	// closeTimeout is how long a dialer may take to close a stream after it was asked to.
	closeTimeout = 5 * time.Second
	// maxStreamsPerNode is half of netstream's limit for a node, so that Raft keeps the rest.
	maxStreamsPerNode = 128
	// maxStreamsPerClient applies to all clients of one name together.
	maxStreamsPerClient = 4096
)

var errNoService = errors.New("the process does not run the Service")

// A Handler runs the calls of one service.
type Handler interface {
	// Admit returns nil if peer may call. It returns a DeniedError unless the refusal is temporary.
	// It is called for each stream and each of its requests, and must not block.
	Admit(peer transport.Identity) error
	// Run runs a call on a goroutine of its own, and returns the answer. It may call
	// runtime.Goexit.
	Run(*Request) Answer
}

// A service is the state of one call of Offer.
type service struct {
	Handler
	ctx     context.Context // done when the callers should close their streams
	streams sync.WaitGroup  // grows only while the service is in Hub.services
}

// Offer passes the calls for the service name to handler, until withdraw is called. It reports
// false if that name is already offered.
//
// withdraw blocks until the callers have their answers and have closed their streams, which takes
// at most closeTimeout.
func (h *Hub) Offer(name string, handler Handler) (withdraw func(), ok bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.services[name] != nil {
		return nil, false
	}
	ctx, cancel := context.WithCancel(h.draining)
	s := &service{Handler: handler, ctx: ctx}
	h.services[name] = s
	return func() {
		h.mu.Lock()
		delete(h.services, name)
		h.mu.Unlock()
		cancel()
		s.streams.Wait()
	}, true
}

// Serve answers a dial for protocol.ServiceCalls, and blocks until its stream ends. It does not
// wait for the handlers, because closing the endpoint must not wait for the application.
func (h *Hub) Serve(request *netstream.Request) {
	h.unfinished.Add(1)
	defer h.finish()

	s, err := h.addStream(request)
	if err != nil {
		reject(request, err)
		return
	}
	defer h.removeStream(s, request.Peer)
	if err := s.Admit(request.Peer); err != nil {
		reject(request, err)
		return
	}
	if stream, err := request.Accept(nil); err == nil {
		h.serveStream(s, stream)
	}
}

func reject(request *netstream.Request, err error) {
	code := protocol.CodeFailed
	if refusal(err).Status == StatusDenied {
		code = protocol.CodeDenied
	}
	request.Reject(code, err.Error())
}

// addStream checks the hello of a dial, and counts its stream.
func (h *Hub) addStream(request *netstream.Request) (*service, error) {
	var want hello
	if err := decoder.Unmarshal(request.Data, &want); err != nil {
		return nil, errMalformed
	}
	if own := h.cfg.Cluster(); own == 0 || want.Cluster != own {
		return nil, fmt.Errorf("the caller is in cluster %v, and the process at this address in %v", want.Cluster, own)
	}
	if want.Node != h.cfg.Node {
		return nil, fmt.Errorf("the owner is node %v, and the process at this address is %v", want.Node, h.cfg.Node)
	}
	limit := maxStreamsPerNode
	if request.Peer.Node == 0 {
		limit = maxStreamsPerClient
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.services[want.Service]
	if s == nil || s.ctx.Err() != nil {
		return nil, errNoService
	}
	if h.streams[request.Peer] >= limit {
		return nil, fmt.Errorf("%v already has %d streams for calls to this process: use fewer sets or callers", request.Peer, limit)
	}
	h.streams[request.Peer]++
	s.streams.Add(1)
	return s, nil
}

func (h *Hub) removeStream(s *service, peer transport.Identity) {
	h.mu.Lock()
	defer h.mu.Unlock()
	s.streams.Done()
	h.streams[peer]--
	if h.streams[peer] == 0 {
		delete(h.streams, peer)
	}
}

// serveStream starts the calls of a stream until that ends.
func (h *Hub) serveStream(s *service, stream *netstream.Stream) {
	c := newConn(h, stream)
	open, askToClose := context.WithCancel(s.ctx)
	defer askToClose()
	stopWatching := context.AfterFunc(open, func() {
		c.put(&reply{Answer: Answer{ID: closeID}})
		select {
		case <-c.ended:
		case <-time.After(closeTimeout):
			stream.Close()
		}
	})
	defer stopWatching()

	respond := func(a *reply) {
		a.fit(c)
		c.put(a)
	}
	_ = c.run(func(frame []byte) error {
		var refusals []outgoing
		err := decodeFrame(frame, func(r *Request) {
			err := s.Admit(stream.Peer())
			if err != nil {
				askToClose()
			} else {
				err = h.start(s, r, respond)
			}
			if err != nil {
				refused := &reply{Answer: refusal(err)}
				refused.ID = r.ID
				refusals = append(refusals, refused)
			}
		})
		if err != nil {
			return err
		}
		// A refusal has no room in the budget, so it must not be queued. While this write blocks,
		// the stream is not read, and the dialer cannot cause further refusals.
		return c.send(refusals)
	})
}

// start runs a request on a new goroutine, which passes the reply to respond. It returns ErrFull if
// the request does not fit into the budget.
func (h *Hub) start(s *service, r *Request, respond func(*reply)) error {
	size := r.size()
	if !h.accepted.take(size) {
		return ErrFull
	}
	go func() {
		growStack(0)
		a := &reply{budget: &h.accepted, reserved: size}
		a.Answer = Answer{Status: StatusUnknown, Text: "the handler has called runtime.Goexit"}
		defer func() {
			a.ID = r.ID
			respond(a)
		}()
		a.Answer = s.Run(r)
	}()
	return nil
}

// growStack makes a new goroutine's stack large enough for a typical call, while that is cheap.
// Otherwise the runtime copies it twice from within the decoder, which takes a tenth of a short
// call's time. The index keeps the compiler from removing the array.
//
//go:noinline
func growStack(index int) byte {
	var frame [4 << 10]byte
	return frame[index]
}

// A reply is an answer that waits to be sent.
type reply struct {
	Answer
	budget   *budget // nil if the reply has no reservation
	reserved int     // the size that was passed to budget.take
}

// fit reserves memory for a large answer that goes to c, which is nil for a local call. A small
// answer needs no more than its request has. If the answer cannot be sent, fit replaces it.
func (a *reply) fit(c *conn) {
	size := a.size()
	if size > maxMessageBytes || len(a.Matches) > maxMatches {
		a.lose("its answer is too large to be sent")
		return
	}
	if size <= max(smallBytes, a.reserved) {
		return
	}
	limit := int64(BudgetBytes)
	if c != nil && c.isBehind() {
		limit = largeBudgetBytes
	}
	if !a.budget.takeUpTo(limit, size) {
		a.lose("the owner has no memory left for its answer")
		return
	}
	a.budget.release(a.reserved)
	a.reserved = size
}

func (a *reply) lose(reason string) {
	a.Answer = Answer{ID: a.ID, Status: StatusUnknown, Text: "the call has run, but " + reason}
}

func (a *reply) encode(frame *bytes.Buffer) {
	_ = cbor.MarshalToBuffer(&a.Answer, frame) // cannot fail for this type
	a.discard()
}

func (a *reply) discard() {
	if a.budget != nil {
		a.budget.release(a.reserved)
	}
}
