package objectfence_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"os"
	"strings"
	"time"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/objectfence"
)

// heldLease stands for a *coordinator.Lease, whose context is canceled when the lease ends.
type heldLease struct{ token.Write }

func (heldLease) Context() context.Context { return context.Background() }

// The guard rejects a stale holder and deduplicates a repeated operation.
func Example() {
	store := newTestStore() // in a real program, from s3store.New
	guard, err := objectfence.New(objectfence.Config{Store: store})
	if err != nil {
		log.Fatal(err)
	}

	report := func(lease heldLease, day token.IdempotencyKey, line string) {
		ctx, cancel := context.WithTimeout(lease.Context(), time.Minute)
		defer cancel()
		once := token.WithIdempotencyKey(lease, day)
		receipt, err := guard.Do(ctx, once, func(_ context.Context, old []byte) (objectfence.Update, error) {
			body := append(old, line...)
			return objectfence.Update{Body: body, Value: fmt.Appendf(nil, "%d bytes", len(body))}, nil
		})
		fmt.Printf("%s, token %s, replayed %t, error %v\n", receipt.Value, receipt.Token, receipt.Replayed, err)
	}
	// In a real program, these are the leases that Acquire returns for the key "report".
	first := heldLease{token.Write{Resource: "report", Token: 33}}
	second := heldLease{token.Write{Resource: "report", Token: 34}}
	report(first, "monday", "one\n")
	report(second, "tuesday", "two\n")
	report(first, "wednesday", "late\n")
	report(second, "monday", "one\n")
	content, err := guard.Current(context.Background(), "report")
	fmt.Printf("%q, token %s, error %v\n", content.Body, content.Token, err)
	// Output:
	// 4 bytes, token 33, replayed false, error <nil>
	// 8 bytes, token 34, replayed false, error <nil>
	// , token 0, replayed false, error token: stale: resource "report" rejected token 33: highest accepted is 34 (if the lease is still held, acquire it again; if this repeats, check that only one lock key protects the resource, exclusively; see docs/guides/fencing.md)
	// 4 bytes, token 33, replayed true, error <nil>
	// "one\ntwo\n", token 34, error <nil>
}

// Stream three versions, delete the old ones and read the last.
func ExampleGuard_Put() {
	ctx := context.Background()
	store := newTestStore() // in a real program, from s3store.New
	guard, err := objectfence.New(objectfence.Config{Store: store})
	if err != nil {
		log.Fatal(err)
	}
	lease := token.Write{Resource: "report", Token: 5} // in a real program, from Acquire
	for _, text := range []string{"first", "second", "third"} {
		if _, err := guard.Put(ctx, lease, strings.NewReader(text)); err != nil {
			log.Fatal(err)
		}
	}
	deleted, err := guard.DeleteUnreferenced(ctx, "report")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(deleted, "deleted")

	r, err := guard.Open(ctx, "report")
	if err != nil {
		log.Fatal(err)
	}
	defer r.Close()
	if _, err := io.Copy(os.Stdout, r); err != nil {
		log.Fatal(err)
	}
	// Output:
	// 2 deleted
	// third
}
