package pebblefence_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/pebblefence"
)

// This example rejects a write from a stale lock holder and deduplicates a retry.
func Example() {
	db, err := pebble.Open("accounts", &pebble.Options{FS: vfs.NewMem()})
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	guard, err := pebblefence.New(pebblefence.Config{DB: db, Prefix: []byte("fence/")})
	if err != nil {
		log.Fatal(err)
	}

	// pay credits the account. In a real program, fence comes from Lease.Token.
	pay := func(fence token.Token, payment token.IdempotencyKey, amount uint64) (token.Receipt, error) {
		w := token.Write{Resource: "account 7", Token: fence, IdempotencyKey: payment}
		return guard.Do(context.Background(), w, func(batch *pebble.Batch) ([]byte, error) {
			balance := amount
			switch value, closer, err := batch.Get([]byte("balance/7")); err {
			case nil:
				balance += binary.BigEndian.Uint64(value)
				if err := closer.Close(); err != nil {
					return nil, err
				}
			case pebble.ErrNotFound:
			default:
				return nil, err
			}
			return fmt.Appendf(nil, "balance %d", balance),
				batch.Set([]byte("balance/7"), binary.BigEndian.AppendUint64(nil, balance), nil)
		})
	}

	show := func(receipt token.Receipt, err error) {
		switch {
		case errors.Is(err, token.ErrStale):
			fmt.Println("rejected: stale token")
		case err != nil:
			log.Fatal(err)
		default:
			fmt.Printf("%s, token %s, replayed %t\n", receipt.Value, receipt.Token, receipt.Replayed)
		}
	}
	show(pay(33, "payment 1", 10))
	show(pay(34, "payment 2", 5))
	show(pay(33, "payment 3", 99))
	show(pay(34, "payment 1", 10))
	// Output:
	// balance 10, token 33, replayed false
	// balance 15, token 34, replayed false
	// rejected: stale token
	// balance 10, token 33, replayed true
}
