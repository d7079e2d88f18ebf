package history_test

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/testing/history"
	"github.com/palisade-go/palisade/token"
)

// Client A's lease still reports being held after the key was granted to B.
// Neither client can detect this on its own.
func ExampleCheck() {
	key, first, second := []string{"export"}, []token.Token{33}, []token.Token{34}
	at := func(ms int) history.Instant { return history.Instant(ms) * history.Instant(time.Millisecond) }
	err := history.Check([]history.Record{
		{Kind: history.Acquire, Outcome: history.OK, Client: "A", Keys: key, Tokens: first, Call: at(1), Return: at(2)},
		{Kind: history.Acquire, Outcome: history.OK, Client: "B", Keys: key, Tokens: second, Call: at(3), Return: at(4)},
		{Kind: history.End, Outcome: history.Unknown, Client: "A", Keys: key, Tokens: first, Call: at(5), Return: history.Never},
		{Kind: history.End, Outcome: history.OK, Client: "B", Keys: key, Tokens: second, Call: at(6), Return: at(7)},
	}, time.Minute)
	fmt.Println(errors.Is(err, history.ErrViolation))
	fmt.Println(strings.ReplaceAll(err.Error(), "…", "..."))
	// Output:
	// true
	// history: guarantee violated: key "export": linearized 1 of 4 operations
	//   [0.000000, 0.001000] A: acquire ["export"] [33]: done
	// state: "export" held by 33, last token 33
	// cannot continue with:
	//   [0.002000, 0.003000] B: acquire ["export"] [34]: done
	// the current lease ended later:
	//   [0.004000, ...] A: end ["export"] [33]: unknown
	// use Visualize to see the full history
}
