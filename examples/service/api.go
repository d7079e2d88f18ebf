package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/sqlfence"
)

const maxBodyBytes = 1 << 10

// newAPI returns the handler of the application's requests. recordStale counts stale tokens for the
// alert PalisadePersistentStaleWrites.
func newAPI(c *coordinator.Coordinator, s *store, recordStale func(error) error) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("GET /balances", endpoint(func(ctx context.Context, _ *http.Request) (any, error) {
		return s.balances(ctx)
	}))
	mux.Handle("POST /transfers", endpoint(func(ctx context.Context, r *http.Request) (any, error) {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return nil, fmt.Errorf("read the request: %w", err) // not errInvalid: a retry may arrive whole
		}
		var t transfer
		if err := json.Unmarshal(body, &t); err != nil {
			return nil, fmt.Errorf("%w: %w", errInvalid, err)
		}
		return t, recordStale(t.execute(ctx, c, s))
	}))
	return http.MaxBytesHandler(mux, maxBodyBytes)
}

// An endpoint is a handler that returns a value to send as JSON, or an error.
type endpoint func(context.Context, *http.Request) (any, error)

func (e endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	ctx, cancel := context.WithTimeout(r.Context(), workTimeout)
	defer cancel()
	value, err := e(ctx, r)
	switch status := statusOf(err); {
	case status == http.StatusOK:
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(value) // fails only if the caller has left
	case status < http.StatusInternalServerError:
		http.Error(w, err.Error(), status)
	default:
		// The error may name hosts and lock holders, so only the log gets it.
		slog.Error("request failed", "path", r.URL.Path, "status", status, "err", err)
		w.Header().Set("Retry-After", "1")
		http.Error(w, "the outcome is unknown; send the same request again", status)
	}
}

// statusOf returns the HTTP status for err. A status below 500 is final. After any other, this
// attempt or an earlier one may have been applied, and the caller finds out by retrying.
func statusOf(err error) int {
	var tooLarge *http.MaxBytesError
	switch {
	case err == nil:
		return http.StatusOK
	case errors.Is(err, errInvalid):
		return http.StatusBadRequest
	case errors.Is(err, errNoAccount):
		return http.StatusNotFound
	case errors.Is(err, errReusedID):
		return http.StatusConflict
	case errors.As(err, &tooLarge):
		return http.StatusRequestEntityTooLarge
	case errors.Is(err, errDeclined):
		return http.StatusUnprocessableEntity
	case errors.Is(err, context.DeadlineExceeded), // an account stayed locked, or the database is slow
		errors.Is(err, context.Canceled),             // the caller has left
		errors.Is(err, coordinator.ErrLimitExceeded), // a queue, rate or quota is at its limit
		errors.Is(err, coordinator.ErrUnavailable),   // for example, the cluster has no quorum
		errors.Is(err, coordinator.ErrClosed),        // this process is stopping
		errors.Is(err, coordinator.ErrRevoked),       // an operator ended the wait or the lease
		errors.Is(err, coordinator.ErrLeaseLost),     // possibly after the commit
		errors.Is(err, token.ErrStale),               // a later holder has written
		errors.Is(err, token.ErrUnknownOutcome),      // the database did not confirm the commit
		errors.Is(err, sqlfence.ErrContended):        // the transaction kept conflicting
		return http.StatusServiceUnavailable
	default: // a failure of the database, a wrong configuration or a bug
		return http.StatusInternalServerError
	}
}
