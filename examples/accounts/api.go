package main

import (
	"context"
	"encoding/json/v2"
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

// A call adds Cents to an account, or reads its balance if it has neither ID nor Cents.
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
	case c.isRead() && c.ID != "":
		return errors.New("a call with an id needs cents other than 0; to read the balance, omit the id")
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

// do runs c, in whichever process owns its account.
func (s *service) do(ctx context.Context, c call) answer {
	ctx, cancel := context.WithTimeout(ctx, routeTimeout)
	defer cancel()
	balance, err := s.apply(ctx, c.Account, c)
	if err != nil {
		return failure(err)
	}
	return answer{http.StatusOK, fmt.Sprint(balance)}
}

// failure returns the answer for the error of a call. It has none of the error's text, which can
// come from the database.
//
// Only the refusals that it names are final. Any other error, even an unchanged one such as a lack
// of connections, says nothing about an earlier attempt, which may have committed.
func failure(err error) answer {
	isUnknown := errors.Is(err, token.ErrUnknownOutcome)
	switch {
	case !isUnknown && errors.Is(err, errInsufficientFunds):
		return answer{http.StatusConflict, errInsufficientFunds.Error()}
	case !isUnknown && errors.Is(err, errOverflow):
		return answer{http.StatusConflict, errOverflow.Error()}
	case !isUnknown && errors.Is(err, token.ErrIdempotencyKeyReused):
		return answer{http.StatusUnprocessableEntity, "this id was used for another amount"}
	case !errors.Is(err, context.Canceled):
		slog.Warn("call failed", "err", err)
	}
	return answer{http.StatusServiceUnavailable, "the call may or may not have run: send it again, with the same id"}
}

func (s *service) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("POST /calls", s.serveCall)
	return mux
}

func (s *service) serveCall(w http.ResponseWriter, r *http.Request) {
	var c call
	err := json.UnmarshalRead(http.MaxBytesReader(w, r.Body, maxBodyBytes), &c, json.RejectUnknownMembers(true))
	if err == nil {
		err = c.validate()
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusBadRequest)
		return
	}
	result := s.do(r.Context(), c)
	w.WriteHeader(result.status)
	fmt.Fprintln(w, result.text)
}
