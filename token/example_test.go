package token_test

import (
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/token"
)

// held stands in for the *coordinator.Lease that Acquire returns.
func held(key string, t token.Token) token.Write { return token.Write{Resource: key, Token: t} }

// A paused holder resumes after the next holder has written.
func ExampleGuard_Do() {
	var guard token.Guard
	var document string
	save := func(text string, lease token.Lease) error {
		return guard.Do(lease, func() error {
			document = text
			return nil
		})
	}

	fmt.Println(save("new holder's text", held("document", 34)))
	fmt.Println(save("old holder's text", held("document", 33)))
	fmt.Println(document)
	// Output:
	// <nil>
	// token: stale: resource "document" rejected token 33: highest accepted is 34 (if the lease is still held, acquire it again; if this repeats, check that only one lock key protects the resource, exclusively; see docs/guides/fencing.md)
	// new holder's text
}

// Two readers hold shared leases with tokens 34 and 35. Both can read, in any
// order, until a newer exclusive holder writes.
func ExampleGuard_Read() {
	var guard token.Guard
	document := "first draft"
	show := func(lease token.Lease) {
		err := guard.Read(lease, func() error {
			fmt.Println("read", document)
			return nil
		})
		if err != nil {
			fmt.Println(err)
		}
	}

	show(held("document", 35))
	show(held("document", 34))
	fmt.Println(guard.Do(held("document", 36), func() error {
		document = "second draft"
		return nil
	}))
	show(held("document", 35))
	// Output:
	// read first draft
	// read first draft
	// <nil>
	// token: stale: resource "document" rejected token 35: highest accepted is 36 (if the lease is still held, acquire it again; if this repeats, check that only one lock key protects the resource, exclusively; see docs/guides/fencing.md)
}

func ExampleParse() {
	fence, err := token.Parse("31276800000001")
	fmt.Println(fence, err)
	_, err = token.Parse("0")
	fmt.Println(errors.Is(err, token.ErrInvalid), err)
	// Output:
	// 31276800000001 <nil>
	// true token: invalid: zero token
}
