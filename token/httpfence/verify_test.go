package httpfence_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

func TestGuard_RejectedTokenChangesNothing(t *testing.T) {
	verify := func(_ context.Context, w token.Write) error {
		if w.Token == token.Max {
			return token.ErrInvalid
		}
		return nil
	}
	s := serve(t, httpfence.Config{Verify: verify}, func(http.ResponseWriter, *http.Request) {})
	require.Equal(t, 200, s.do(call{token: 5}).status)
	for _, c := range []call{{}, {method: "GET"}, {path: "/documents/new"}} {
		c.token = token.Max
		s.do(c).requireProblem(t, 400, "rejected-token")
	}
	require.ErrorIs(t, s.guard.Accept(t.Context(), token.Write{Resource: "/documents/7", Token: token.Max}), token.ErrInvalid)
	require.Zero(t, s.highest("/documents/new"))
	require.Equal(t, 200, s.do(call{token: 5}).status)
}

func TestConfig_Verify(t *testing.T) {
	var verified []token.Token
	var result error
	s := newService(t, httpfence.Config{Verify: func(ctx context.Context, w token.Write) error {
		_, hasDeadline := ctx.Deadline()
		require.True(t, hasDeadline)
		verified = append(verified, w.Token)
		return result
	}})
	runs := 0
	s.handler = s.guard.Wrap(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { runs++ }))
	require.Equal(t, 200, s.do(call{token: 5}).status)

	result = fmt.Errorf("%w: not a holder", token.ErrInvalid)
	require.Contains(t, s.do(call{token: 6}).requireProblem(t, 400, "rejected-token").Detail, "not a holder")
	result = errors.New("no quorum")
	require.NotContains(t, s.do(call{token: 7}).requireProblem(t, 503, "store-unavailable").Detail, "quorum")
	require.Equal(t, 1, runs)

	require.Equal(t, 200, s.do(call{token: 5}).status)
	s.do(call{token: 4}).requireProblem(t, 412, "stale-token")
	require.Equal(t, []token.Token{5, 6, 7}, verified, "only a token that raises the fence is verified")
}

func TestGuard_CancellationIsNoFailure(t *testing.T) {
	var log bytes.Buffer
	ctx, cancel := context.WithCancelCause(t.Context())
	cause := errors.New("lease lost")
	verify := func(ctx context.Context, _ token.Write) error {
		cancel(cause)
		return context.Cause(ctx) // as an http.Client does
	}
	s := newService(t, httpfence.Config{Verify: verify, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	req := httptest.NewRequestWithContext(ctx, http.MethodPut, "/documents/7", nil)
	req.Header.Set(httpfence.TokenHeader, "5")
	s.guard.Wrap(http.NotFoundHandler()).ServeHTTP(httptest.NewRecorder(), req)
	require.Error(t, ctx.Err(), "Verify was not called")
	require.Empty(t, log.String())

	err := s.guard.Accept(ctx, token.Write{Resource: "/documents/7", Token: 5})
	require.ErrorIs(t, err, context.Canceled)
	require.ErrorIs(t, err, cause)
	require.NotErrorIs(t, err, httpfence.ErrUnavailable)

	// An errgroup cancels its context with the error of a call for another resource.
	for _, cause = range []error{httpfence.ErrUnavailable, token.ErrInvalid, &token.StaleError{Resource: "other"}, context.DeadlineExceeded} {
		ctx, cancel = context.WithCancelCause(t.Context())
		for _, when := range []string{"during Verify", "before the call"} {
			err := s.guard.Accept(ctx, token.Write{Resource: "/documents/7", Token: 5})
			require.ErrorIs(t, err, context.Canceled, when)
			require.NotErrorIs(t, err, cause, when)
		}
		cancel(nil)
	}
}

func TestGuard_ResetFence(t *testing.T) {
	const forged = 1_000_000
	s := serve(t, httpfence.Config{}, func(http.ResponseWriter, *http.Request) {})
	s.do(call{token: 5})
	s.do(call{token: forged})
	s.do(call{token: 6}).requireProblem(t, 412, "stale-token")

	reset := token.Reset{Resource: "/documents/7", From: forged, To: 7}
	require.ErrorIs(t, s.guard.ResetFence(t.Context(), token.Reset{Resource: reset.Resource, From: forged}), token.ErrInvalid)
	require.NoError(t, s.guard.ResetFence(t.Context(), reset))
	s.do(call{token: 6}).requireProblem(t, 412, "stale-token")
	require.Equal(t, 200, s.do(call{token: 8}).status)

	require.ErrorIs(t, s.guard.ResetFence(t.Context(), reset), token.ErrFenceChanged)
	require.Equal(t, token.Token(8), s.highest(reset.Resource))
}

func TestGuard_ResetFenceWaitsForWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := serveBlocking(t, httpfence.Config{})
		s.enqueue(t.Context(), call{token: 9})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		require.ErrorIs(t, s.guard.ResetFence(ctx, token.Reset{Resource: "/documents/7", From: 9, To: 5}), context.DeadlineExceeded)
	})
}
