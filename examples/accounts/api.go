package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"regexp"

	"github.com/palisade-go/palisade/token"
)

const (
	maxBodyBytes = 4096
	maxCents     = 1_000_000_000 // in one call
)

var validName = regexp.MustCompile(`^[\w.-]{1,64}$`)

// A call adds Cents to an account, or reads its balance if Cents is 0.
type call struct {
	Account string `json:"account"`
	ID      string `json:"id"` // the same in every retry
	Cents   int64  `json:"cents"`
}

func (c call) isRead() bool { return c.Cents == 0 }

// validate refuses what the database would. An error there would make the partition load again.
func (c call) validate() error {
	switch {
	case !validName.MatchString(c.Account):
		return fmt.Errorf("account must match %v", validName)
	case !c.isRead() && !validName.MatchString(c.ID):
		return fmt.Errorf("id must match %v", validName)
	case c.Cents < -maxCents || c.Cents > maxCents:
		return fmt.Errorf("cents must be %d to %d", -maxCents, maxCents)
	}
	return nil
}

// An answer is the response to a call: the balance, or the text of an error.
type answer struct {
	status int
	text   string
}

// failure returns the answer for the error of a call.
func failure(err error) answer {
	switch {
	case errors.Is(err, errInsufficientFunds):
		return answer{http.StatusConflict, errInsufficientFunds.Error()}
	case errors.Is(err, token.ErrIdempotencyKeyReused):
		return answer{http.StatusUnprocessableEntity, "this id was used for another amount"}
	case !errors.Is(err, context.Canceled):
		slog.Warn("call failed", "err", err)
	}
	return answer{http.StatusServiceUnavailable, "the call may or may not have run: send it again, with the same id"}
}

func (s *service) handler() http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /calls", handle(s.do))
	mux.Handle("POST /forwarded", handle(s.doForwarded))
	return mux
}

func handle(do func(context.Context, call) answer) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var c call
		decoder := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxBodyBytes))
		decoder.DisallowUnknownFields()
		err := decoder.Decode(&c)
		if err == nil {
			err = c.validate()
		}
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		result := do(r.Context(), c)
		w.WriteHeader(result.status)
		fmt.Fprintln(w, result.text)
	}
}
