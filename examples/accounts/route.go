package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/partition"
)

const (
	dialTimeout = time.Second
	// idleConnTimeout makes this process close an idle connection before the server does, which
	// could fail a call that has just been sent on it. In a burst of calls, the transport dials
	// connections that it then does not need. The server closes those after readTimeout, because
	// idleTimeout applies only after a connection's first request.
	idleConnTimeout = readTimeout / 2
	maxIdleConns    = 256 // to each process
)

// A service runs each call in the process that owns its account.
type service struct {
	store  *store
	set    *partition.Set
	router *partition.Router[*ledger]
	client *http.Client
}

func newService(c *coordinator.Coordinator, s *store) *service {
	set := partition.New(c, setName, s.count)
	transport := &http.Transport{
		DialContext:         (&net.Dialer{Timeout: dialTimeout}).DialContext,
		IdleConnTimeout:     idleConnTimeout,
		MaxIdleConnsPerHost: maxIdleConns,
	}
	return &service{store: s, set: set, router: partition.NewRouter[*ledger](set), client: &http.Client{Transport: transport}}
}

// work is the function for Run.
func (s *service) work(ctx context.Context, _ int, lease *coordinator.Lease) error {
	l, err := s.store.load(ctx, lease.Token())
	if err != nil {
		return err
	}
	return s.router.Serve(ctx, lease, l)
}

// do runs c, in whichever process owns its account.
func (s *service) do(ctx context.Context, c call) answer {
	ctx, cancel := context.WithTimeout(ctx, routeTimeout)
	defer cancel()

	// Do alone would also run c here, but would let it wait for its turn until routeTimeout. On an
	// overloaded account, such calls would crowd out the forwarded ones.
	result, err := s.runIfOwner(ctx, c)
	if errors.Is(err, partition.ErrNotOwner) {
		forward := func(ctx context.Context, owner partition.Owner) (err error) {
			result, err = s.forward(ctx, owner.Value, c)
			return err
		}
		err = s.router.Do(ctx, c.Account, c.local(&result), forward)
	}
	if err != nil {
		return failure(err)
	}
	return result
}

// doForwarded runs a call that another process has forwarded. It never forwards it again.
func (s *service) doForwarded(ctx context.Context, c call) answer {
	result, err := s.runIfOwner(ctx, c)
	if errors.Is(err, partition.ErrNotOwner) {
		return answer{http.StatusMisdirectedRequest, err.Error()}
	}
	if err != nil {
		result = failure(err)
	}
	// A proxy between the processes may repeat a request after status 503. Each repetition of a
	// write that fails would make the partition load again.
	if result.status == http.StatusServiceUnavailable {
		result.status = http.StatusInternalServerError
	}
	return result
}

// runIfOwner runs c if this process serves its account, and returns ErrNotOwner otherwise.
//
// It limits the wait for the account's turn. Suppose that an account gets more calls than it can
// serve, and that each waits for as long as its sender does. The oldest call is next, so each would
// start just before its sender gives up. All those calls would be written, and none answered.
func (s *service) runIfOwner(ctx context.Context, c call) (result answer, err error) {
	ctx, cancel := context.WithTimeout(ctx, turnTimeout)
	defer cancel()
	err = s.router.DoLocal(ctx, c.Account, c.local(&result))
	return result, err
}

// local returns the function that runs c at its owner, and stores its answer in result.
func (c call) local(result *answer) func(context.Context, *ledger) error {
	return func(ctx context.Context, l *ledger) error {
		cents, err := l.apply(ctx, c)
		*result = answer{http.StatusOK, fmt.Sprint(cents)}
		return err
	}
}

// forward sends c to the process at address. It returns ErrNotOwner only if c has not run.
//
// The request is a POST without the header Idempotency-Key. net/http repeats a GET, or a POST with
// that header, if its connection breaks. The second dial could then fail after the first request
// has run.
func (s *service) forward(ctx context.Context, address string, c call) (answer, error) {
	body, err := json.Marshal(c)
	if err != nil {
		return answer{}, err
	}
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+address+"/forwarded", bytes.NewReader(body))
	if err != nil {
		return answer{}, err
	}
	response, err := s.client.Do(request)
	var netErr *net.OpError
	if errors.As(err, &netErr) && netErr.Op == "dial" {
		return answer{}, fmt.Errorf("%w: %w", partition.ErrNotOwner, err)
	}
	if err != nil {
		return answer{}, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, maxBodyBytes))
	switch {
	case response.StatusCode == http.StatusMisdirectedRequest:
		return answer{}, partition.ErrNotOwner
	case response.StatusCode >= http.StatusInternalServerError:
		return answer{}, fmt.Errorf("the owner at %s answered %s", address, response.Status)
	}
	return answer{response.StatusCode, string(bytes.TrimSpace(text))}, err
}
