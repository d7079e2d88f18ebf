package callstream

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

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
	Run(Accepted) Answer
	// Overloaded reports a call that the Hub has refused for lack of memory or of a processor. It
	// must not block.
	Overloaded(r Accepted, cause error)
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
