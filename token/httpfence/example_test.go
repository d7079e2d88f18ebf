package httpfence_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"time"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
)

// held stands in for a *coordinator.Lease.
type held token.Token

func (h held) Token() token.Token       { return token.Token(h) }
func (h held) Err() error               { return nil }
func (h held) Context() context.Context { return context.Background() }

// The server wraps its handler in a guard, and clients send their lease's token.
func Example() {
	dir, err := os.MkdirTemp("", "fences") // in production, a directory that outlasts the process
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	store, err := httpfence.OpenDiskStore(dir)
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	resource, err := httpfence.ByPath("/documents/")
	if err != nil {
		log.Fatal(err)
	}
	guard, err := httpfence.New(store, httpfence.Config{Resource: resource})
	if err != nil {
		log.Fatal(err)
	}
	document := ""
	server := httptest.NewServer(guard.Wrap(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		line, _ := io.ReadAll(r.Body)
		document += string(line) + ";"
		fmt.Fprint(w, document)
	})))
	defer server.Close()

	add := func(lease httpfence.Lease, line string) error {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		req, err := http.NewRequestWithContext(ctx, http.MethodPost, server.URL+"/documents/7", strings.NewReader(line))
		if err != nil {
			return err
		}
		client := &http.Client{Transport: &httpfence.Transport{Lease: lease}}
		resp, err := client.Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if err := httpfence.Error(resp); err != nil {
			return err // the guard rejected the request
		}
		if resp.StatusCode >= 300 {
			return errors.New(resp.Status)
		}
		text, err := io.ReadAll(resp.Body) // fails if the guard has aborted the answer, as after a panic
		fmt.Printf("token %s: %s\n", lease.Token(), text)
		return err
	}
	if err := add(held(33), "one"); err != nil {
		log.Fatal(err) // after token.ErrUnknownOutcome, the line may have been added
	}
	if err := add(held(34), "two"); err != nil {
		log.Fatal(err)
	}
	var stale *token.StaleError
	if err := add(held(33), "three"); errors.As(err, &stale) {
		fmt.Println("stale:", stale.Given, "after", stale.Highest)
	}
	http.DefaultTransport.(*http.Transport).CloseIdleConnections()
	// Output:
	// token 33: one;
	// token 34: one;two;
	// stale: 33 after 34
}

// A faulty writer has raised a fence too high. An operator lowers it through an endpoint of the
// process that has the guard.
func ExampleGuard_ResetFence() {
	store := &httpfence.MemoryStore{} // use OpenDiskStore in production
	resource, err := httpfence.ByPath("/documents/")
	if err != nil {
		log.Fatal(err)
	}
	guard, err := httpfence.New(store, httpfence.Config{Resource: resource})
	if err != nil {
		log.Fatal(err)
	}

	admin := http.NewServeMux() // serve it where only operators can reach it
	admin.HandleFunc("POST /reset-fence", func(w http.ResponseWriter, r *http.Request) {
		from, fromErr := token.Parse(r.FormValue("from"))
		to, toErr := token.Parse(r.FormValue("to"))
		if err := errors.Join(fromErr, toErr); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		reset := token.Reset{Resource: r.FormValue("resource"), From: from, To: to}
		if err := guard.ResetFence(r.Context(), reset); err != nil {
			http.Error(w, err.Error(), http.StatusConflict)
		}
	})

	accept := func(t token.Token) {
		err := guard.Accept(context.Background(), token.Write{Resource: "/documents/7", Token: t})
		fmt.Printf("token %s is stale: %v\n", t, errors.Is(err, token.ErrStale))
	}
	accept(9000) // the faulty writer
	accept(33)   // a holder

	// The operator has acquired the document's lock key, and got token 34.
	response := httptest.NewRecorder()
	admin.ServeHTTP(response, httptest.NewRequest(http.MethodPost, "/reset-fence?resource=/documents/7&from=9000&to=34", nil))
	fmt.Println("reset:", response.Code)
	accept(33) // stays fenced off
	accept(35) // the next holder
	// Output:
	// token 9000 is stale: false
	// token 33 is stale: true
	// reset: 200
	// token 33 is stale: true
	// token 35 is stale: false
}

// Delete unused fences once a day.
func ExampleGuard_PruneFences() {
	_ = func(ctx context.Context, guard *httpfence.Guard) {
		for {
			deleted, err := guard.PruneFences(ctx, "/documents/", 7*24*time.Hour)
			log.Printf("pruned %d fences, error %v", deleted, err)
			select {
			case <-time.After(24 * time.Hour):
			case <-ctx.Done():
				return
			}
		}
	}
}
