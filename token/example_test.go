package token_test

import (
	"errors"
	"fmt"

	"github.com/palisade-go/palisade/token"
)

// A paused holder resumes after the next holder has written.
func ExampleGuard_Do() {
	var guard token.Guard
	var document string
	save := func(text string, fence token.Token) error {
		return guard.Do("document", fence, func() error {
			document = text
			return nil
		})
	}

	fmt.Println(save("new holder's text", 34))
	fmt.Println(save("old holder's text", 33))
	fmt.Println(document)
	// Output:
	// <nil>
	// token: stale: resource "document" rejected token 33: highest accepted is 34 (if the lease is still held, check that only one lock key protects the resource, and that the lease is exclusive; see docs/fencing.md)
	// new holder's text
}

// Two readers hold shared leases with tokens 34 and 35. Both can read, in any
// order, until a newer exclusive holder writes.
func ExampleGuard_Read() {
	var guard token.Guard
	document := "first draft"
	show := func(fence token.Token) {
		err := guard.Read("document", fence, func() error {
			fmt.Println(fence, "reads", document)
			return nil
		})
		if err != nil {
			fmt.Println(err)
		}
	}

	show(35)
	show(34)
	fmt.Println(guard.Do("document", 36, func() error {
		document = "second draft"
		return nil
	}))
	show(35)
	// Output:
	// 35 reads first draft
	// 34 reads first draft
	// <nil>
	// token: stale: resource "document" rejected token 35: highest accepted is 36 (if the lease is still held, check that only one lock key protects the resource, and that the lease is exclusive; see docs/fencing.md)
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
