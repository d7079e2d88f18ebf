package fencetest

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/palisade-go/palisade/token"
)

func testInitialState(t *fixture) {
	t.checkResource("list")
	t.append(on("list", 1, ""), written)
	t.checkResource("another list")
}

func testLowerToken(t *fixture) {
	t.append(on("list", 5, ""), written)
	for _, lower := range []token.Token{4, 1, 3} {
		t.append(on("list", lower, ""), stale)
		t.accept(on("list", lower, ""), stale)
	}
	t.append(on("list", 9, ""), written)
	t.append(on("list", 5, ""), stale)
	t.append(on("list", 8, ""), stale)
	t.append(on("list", 10, ""), written) // more digits
	t.append(on("list", 9, ""), stale)
}

func testEqualToken(t *fixture) {
	for range 5 {
		t.append(on("list", 5, ""), written)
	}
	t.accept(on("list", 5, ""), accepted)
	t.append(on("list", 5, ""), written)
}

func testLargeTokens(t *fixture) {
	t.append(on("list", 1<<32-1, ""), written)
	t.append(on("list", 1<<32+1, ""), written)
	t.append(on("list", 1<<32-1, ""), stale)
	t.append(on("list", token.Max-1, ""), written)
	t.append(on("list", token.Max, ""), written)
	t.append(on("list", token.Max-1, ""), stale)
	t.append(on("list", token.Max, ""), written)
}

func testIndependentResources(t *fixture) {
	t.append(on("list", 9, ""), written)
	t.append(on("another list", 1, ""), written)
	t.accept(on("third list", 4, ""), accepted)
	t.append(on("another list", 2, ""), written)
	t.append(on("third list", 3, ""), stale)
	t.append(on("list", 9, ""), written)
}

func testAccept(t *fixture) {
	t.accept(on("list", 3, ""), accepted) // before any write
	t.append(on("list", 2, ""), stale)
	t.append(on("list", 3, ""), written)
	t.accept(on("list", 3, ""), accepted)
	t.accept(on("list", 7, ""), accepted)
	t.append(on("list", 6, ""), stale)
	t.accept(on("list", 6, ""), stale)
	t.append(on("list", 7, ""), written)
}

// Once a new holder has called Accept, the old holder cannot change the data that
// the new holder reads.
func testAcceptProtectsReads(t *fixture) {
	t.append(on("list", 1, ""), written)
	t.accept(on("list", 2, ""), accepted)
	t.append(on("list", 1, ""), stale)
	t.append(on("list", 2, ""), written)
}

// Readers are checked against the fence and do not raise it.
func testSharedRead(t *fixture) {
	t.read(on("list", 2, ""), read) // before any write
	t.append(on("list", 3, ""), written)
	t.read(on("list", 2, ""), stale)
	for _, reader := range []token.Token{5, 4, 3} {
		t.read(on("list", reader, ""), read)
	}
	t.append(on("list", 3, ""), written) // readers do not fence off the previous writer
	t.read(on("list", 4, ""), read)
	t.accept(on("list", 6, ""), accepted)
	t.read(on("list", 5, ""), stale)
	for _, w := range badWrites {
		t.read(w, invalid)
	}
	t.step(call{method: sharedRead, write: on("list", 7, ""), ctxErr: context.Canceled}, canceled)
}

// A rejected write must not change the list, the fence or the idempotency
// records.
func testRejectedWrite(t *fixture) {
	key := func(id token.IdempotencyKey) token.IdempotencyKey {
		if t.opts.NoIdempotencyKeys {
			return ""
		}
		return id
	}
	t.append(on("list", 5, ""), written)
	t.append(on("another list", 5, ""), written)
	t.append(on("list", 4, key("a")), stale)
	t.append(on("list", 1, key("b")), stale)
	t.accept(on("list", 3, ""), stale)
	t.append(on("list", 0, key("c")), invalid)
	t.append(on("list", 1<<63, key("d")), invalid)
	t.checkAll()
	for _, id := range []token.IdempotencyKey{"a", "b", "c", "d"} {
		t.append(on("list", 5, key(id)), written)
	}
}

// badWrites lists writes that each have exactly one invalid field.
var badWrites = []token.Write{
	on("", 7, ""),
	on(strings.Repeat("r", token.MaxResourceBytes+1), 7, ""),
	on(strings.Repeat("é", token.MaxResourceBytes/2)+"r", 7, ""), // fewer characters than bytes
	on("list\xff", 7, ""),
	on("list\x00", 7, ""),
	on("list", 0, ""),
	on("list", 1<<63|7, ""),
	on("list", 1<<64-1, ""), // -1 as an int64
	on("list", 1<<53, ""),   // above token.Max
}

var badKeys = []token.IdempotencyKey{
	token.IdempotencyKey(strings.Repeat("o", token.MaxIdempotencyKeyBytes+1)),
	token.IdempotencyKey(strings.Repeat("é", token.MaxIdempotencyKeyBytes/2)) + "ab", // fewer characters than bytes
	"\xc3",
	"a\x00",
}

func testInvalidInput(t *fixture) {
	t.append(on("list", 5, ""), written)
	bad := badWrites
	if !t.opts.NoIdempotencyKeys {
		for _, key := range badKeys {
			bad = append(bad, on("list", 7, key))
		}
	}
	for _, w := range bad {
		for _, m := range methods {
			t.step(call{method: m, write: w, entry: t.newEntryFor(m)}, invalid)
		}
		t.checkInvalidName(w.Resource)
	}
}

// checkInvalidName checks that Highest reports no fence for an invalid name.
func (t *fixture) checkInvalidName(resource string) {
	t.Helper()
	if on(resource, 1, "").Validate() == nil {
		return
	}
	highest, err := t.guard.Highest(t.Context(), resource)
	if highest != 0 || err != nil && !errors.Is(err, token.ErrInvalid) {
		t.failf("list", "Highest(%s) = %s, %v; want zero, with nil or token.ErrInvalid", clip(resource), highest, err)
	}
}

func testAcceptRejectsKey(t *fixture) {
	t.accept(on("list", 5, "bill"), invalid)
	t.accept(on("list", 4, ""), accepted)
	t.append(on("list", 4, "bill"), written)
	t.accept(on("list", 5, "bill"), invalid) // even if the key is known
}

func testLongNames(t *fixture) {
	resource := strings.Repeat("r", token.MaxResourceBytes-1)
	key := token.IdempotencyKey(strings.Repeat("o", token.MaxIdempotencyKeyBytes-1))
	if t.opts.NoIdempotencyKeys {
		t.append(on(resource+"1", 9, ""), written)
		t.append(on(resource+"2", 1, ""), written)
		t.append(on(resource+"1", 8, ""), stale)
		return
	}
	// Names must not be truncated.
	t.append(on(resource+"1", 9, key+"1"), written)
	t.append(on(resource+"2", 1, key+"1"), written)
	t.append(on(resource+"1", 9, key+"2"), written)
	t.append(on(resource+"1", 8, ""), stale)
	t.append(on(resource+"1", 8, key+"1"), replayed)
	t.append(on(strings.Repeat("é", token.MaxResourceBytes/2), 5, key+"1"), written)
}

// Each canceled call here would succeed with a live context.
func testCanceledContext(t *fixture) {
	keys := []token.IdempotencyKey{""}
	if !t.opts.NoIdempotencyKeys {
		t.append(on("list", 5, "known"), written)
		keys = []token.IdempotencyKey{"", "new", "known"}
	}
	t.append(on("list", 5, ""), written)
	for _, ctxErr := range []error{context.Canceled, context.DeadlineExceeded} {
		for _, key := range keys {
			t.step(call{method: appendEntry, write: on("list", 7, key), entry: t.newEntry(), ctxErr: ctxErr}, canceled)
		}
		t.step(call{method: accept, write: on("list", 7, ""), ctxErr: ctxErr}, canceled)
	}
	t.append(on("list", 6, keys[min(1, len(keys)-1)]), written) // the key was not recorded
}

// names are distinct, but would collide in a store that folds case, trims spaces,
// normalizes Unicode or paths, unescapes, or matches patterns.
var names = []string{
	"list", "List", "LIST", "list ", " list", "  list", "\tlist", "list\n", "list\r\n", "li\nst", "list\x7f",
	"lists", "lis", "l_st", "l%", "%", "_", "*", "?", "l?st", "lis[t]", "[]", "{}", "()",
	"a/b", "a//b", "/a/b", "a/b/", "a/./b", "a/../a/b", "../a/b", ".", "..", "/", `a\b`, "a%2Fb", "a%2fb", "a%252Fb",
	"a b", "a+b", "a%20b", "a;b", "a,b", "a:b", "a=b", "a&b", "a#b",
	`"list"`, "'list'", "`list`", "list'; --", `list\'`, "$1", ":list", "@list",
	"é", "e\u0301", "É", "ß", "ss", "ſ", "s", "Kelvin", "\u212Aelvin", "🔒", "🔓", "\u200blist", "\ufefflist",
	"0", "00", "-1", "1e0", "null", "NULL", "true",
}

func testResourceNames(t *fixture) {
	for i, name := range names {
		// Tokens decrease, so a collision makes the second write stale.
		t.append(on(name, token.Token(len(names)-i), ""), written)
	}
	t.checkAll()
}

// The names are spread over several resources to stay within MaxIdempotencyKeys.
func testKeyNames(t *fixture) {
	const perResource = MaxIdempotencyKeys / 2
	for first := 0; first < len(names); first += perResource / 2 { // groups overlap by half
		resource := fmt.Sprintf("list from %d", first)
		for round, want := range []effect{written, replayed} {
			for _, name := range names[first:min(first+perResource, len(names))] {
				t.append(on(resource, token.Token(round+1), token.IdempotencyKey(name)), want)
			}
		}
	}
}

// This test detects guards that join resource and key with a separator.
func testNameSeparators(t *fixture) {
	const tok = 5
	for _, separator := range []string{
		"/", "|", ":", "::", ",", ";", "-", "_", ".", "#", "+", "=", "&", "?", "@", "~", "!", "%", "%00", "%2F", `\`, `\\`, `\x00`,
		" ", "\n", "\t", "\x01", "\x1f", "\x7f", "'", `"`, "->",
	} {
		t.append(on("a", tok, token.IdempotencyKey("b"+separator+"c")), written)
		t.append(on("a"+separator+"b", tok, "c"), written)
		t.append(on("a"+separator, tok, "d"), written)
		t.append(on("a", tok, token.IdempotencyKey(separator+"d")), written)
		// A fence must not collide with another resource's idempotency record.
		t.checkResource("a" + separator + "b" + separator + "c")
		t.append(on("a"+separator+"b"+separator+"c", 1, ""), written)
	}
}

// Tokens and idempotency keys each catch a case that the other misses.
func testTokenAndKey(t *fixture) {
	t.append(on("list", 1, "monday"), written)
	t.append(on("list", 2, "tuesday"), written)

	// The first holder resumes with new work. Only the token shows that it is stale.
	t.append(on("list", 1, "wednesday"), stale)

	// The third holder repeats the second holder's work. Only the key shows that it
	// is a duplicate.
	t.append(on("list", 3, "tuesday"), replayed)

	// The third holder loses a response and retries.
	t.append(on("list", 3, "wednesday"), written)
	t.append(on("list", 3, "wednesday"), replayed)

	// The first holder retries completed work and gets its receipt, despite the
	// stale token.
	t.append(on("list", 1, "monday"), replayed)
}

func testReplay(t *fixture) {
	t.append(on("list", 5, "bill"), written)
	t.append(on("list", 5, "bill"), replayed) // the same holder
	t.append(on("list", 4, "bill"), replayed) // an earlier holder
	t.append(on("list", 6, "bill"), replayed) // the next holder
	t.append(on("list", 5, "bill"), replayed) // the original holder, now stale
	t.append(on("list", 6, "bill"), replayed)
	t.append(on("list", 4, "bill"), replayed) // the key is checked before the token
	t.append(on("list", 7, "bill"), replayed)
	t.fail(on("list", 7, "bill"), replayed) // its write function is not called
	t.fail(on("list", 8, "bill"), replayed)

	t.append(on("list", 9, "another"), written)
	t.append(on("list", 9, "another"), replayed)
	t.append(on("list", 8, "another"), replayed)
}

// A guard must compare fingerprints or refuse them. If it ignored them, another request with the
// same key would get the old success.
func testFingerprint(t *fixture) {
	bill := func(n token.Token, request string) token.Write {
		w := on("list", n, "bill")
		w.Fingerprint = sha256.Sum256([]byte(request))
		return w
	}
	first := call{method: appendEntry, write: bill(5, "10 cents"), entry: t.newEntry()}
	expected := t.model.expect(first)
	first = t.call(first)
	if first.observed().effect == invalid {
		t.checkResource("list")
		return
	}
	t.verify(first, expected)

	t.append(bill(4, "20 cents"), reused) // the key is checked before the token
	t.append(bill(5, "20 cents"), reused)
	t.append(bill(9, "20 cents"), reused) // does not raise the fence
	t.append(bill(4, "10 cents"), replayed)
	t.append(bill(6, "10 cents"), replayed)

	// A fingerprint that is missing on either side matches, and a retry changes no stored one.
	t.append(on("list", 6, "bill"), replayed)
	t.append(bill(6, "20 cents"), reused)
	t.append(on("another list", 6, "bill"), written)
	for _, request := range []string{"10 cents", "20 cents"} {
		w := bill(6, request)
		w.Resource = "another list"
		t.append(w, replayed)
	}
}

func testKeyRetention(t *fixture) {
	t.append(on("list", 5, "bill"), written)
	for i := range MaxIdempotencyKeys - 1 {
		t.append(on("list", token.Token(6+i), token.IdempotencyKey(fmt.Sprintf("bill %d", i))), written)
	}
	for i := range MaxIdempotencyKeys {
		t.append(on("list", token.Token(MaxIdempotencyKeys+6+i), ""), written)
	}
	t.append(on("list", 5, "bill"), replayed)
	for i := range MaxIdempotencyKeys - 1 {
		t.append(on("list", 1, token.IdempotencyKey(fmt.Sprintf("bill %d", i))), replayed)
	}
}

func testReplayRaisesFence(t *fixture) {
	t.append(on("list", 5, "bill"), written)
	t.append(on("list", 8, "bill"), replayed)
	t.append(on("list", 7, ""), stale)
	t.accept(on("list", 7, ""), stale)
	t.append(on("list", 6, "bill"), replayed) // does not lower the fence
	t.append(on("list", 7, "another"), stale)
	t.append(on("list", 10, "bill"), replayed)
	t.append(on("list", 9, ""), stale)
	t.append(on("list", 10, "another"), written)
}

func testKeysArePerResource(t *fixture) {
	t.append(on("list", 5, "bill"), written)
	t.append(on("another list", 3, "bill"), written)
	t.append(on("list", 3, "bill"), replayed)
	t.append(on("another list", 9, "bill"), replayed)
	t.append(on("third list", 1, "bill"), written)
	t.append(on("list", 5, ""), written)
}

// Identical writes without an idempotency key are not deduplicated.
func testEmptyKey(t *fixture) {
	for range 3 {
		t.step(call{method: appendEntry, write: on("list", 5, ""), entry: "the same"}, written)
	}
	t.step(call{method: appendEntry, write: on("list", 6, ""), entry: "the same"}, written)
}

// Modifying a returned receipt must not affect later replays.
func testReceiptIsCopied(t *fixture) {
	for _, want := range []effect{written, replayed, replayed} {
		receipt := t.append(on("list", 5, "bill"), want)
		clear(receipt.Value)
	}
}

func testRollback(t *fixture) {
	t.fail(on("list", 9, ""), failed)
	t.append(on("list", 5, ""), written) // the fence was not raised to 9
	t.fail(on("list", 7, ""), failed)
	t.append(on("list", 6, ""), written)
	t.fail(on("list", 6, ""), failed)
	t.fail(on("list", 8, ""), failed)
	t.append(on("list", 8, ""), written)
	t.fail(on("list", 7, ""), stale)
}

func testRollbackDiscardsKey(t *fixture) {
	t.fail(on("list", 9, "bill"), failed)
	t.fail(on("list", 9, "bill"), failed)
	t.append(on("list", 5, "bill"), written)
	t.append(on("list", 9, "bill"), replayed)
	t.fail(on("list", 11, "another"), failed)
	t.append(on("list", 10, "another"), written)
	t.append(on("list", 11, "another"), replayed)
}

func testFailedWriteKeepsFence(t *fixture) {
	t.fail(on("list", 5, ""), failed)
	t.append(on("list", 4, ""), stale)
	t.append(on("list", 5, ""), written)
	t.fail(on("list", 7, ""), failed)
	t.accept(on("list", 6, ""), stale)
	t.fail(on("list", 6, ""), stale)
	t.append(on("list", 7, ""), written)
}

// A guard that cannot roll back may run or reject the retry of a failed
// operation, but must not replay it as a success.
func testFailedWriteIsNotReplayed(t *fixture) {
	t.fail(on("list", 5, "bill"), failed)
	for range 3 {
		before := t.entries("list")
		c := t.call(call{method: appendEntry, write: on("list", 5, "bill"), entry: t.newEntry()})
		after := t.entries("list")
		switch c.observed().effect {
		case written:
			t.model.apply(c, c.observed(), false)
			t.checkAll()
			t.append(on("list", 5, "bill"), replayed)
			return
		case failed, unknown:
			if !slices.Equal(before, after) {
				t.failf("list", "%v\nlist changed from %q to %q", c, before, after)
			}
		default:
			t.failf("list", "%v\nwant: written, failed or unknown", c)
		}
	}
	t.append(on("list", 5, ""), written)
}

func testReopenKeepsFences(t *fixture) {
	t.restart() // while still empty
	t.append(on("list", 5, ""), written)
	t.accept(on("another list", 9, ""), accepted)
	failedFirst := []effect{written, written}
	if t.opts.KeepsFenceOfFailedWrite {
		failedFirst = []effect{stale, written}
	}
	t.fail(on("third list", 3, ""), failed)
	t.restart()
	t.checkAll()
	t.append(on("list", 4, ""), stale)
	t.append(on("list", 5, ""), written)
	t.append(on("another list", 8, ""), stale)
	t.append(on("another list", 9, ""), written)
	for i, want := range failedFirst {
		t.append(on("third list", token.Token(2+i), ""), want)
	}
	t.restart()
	t.restart()
	t.checkAll()
	t.accept(on("list", 4, ""), stale)
	t.append(on("list", 6, ""), written)
}

func testReopenKeepsKeys(t *fixture) {
	t.append(on("list", 5, "bill"), written)
	t.append(on("list", 6, "another"), written)
	t.append(on("list", 5, "rejected"), stale)
	t.append(on("list", 8, "bill"), replayed)
	t.restart()
	t.append(on("list", 5, "bill"), replayed)
	t.append(on("list", 7, ""), stale) // the replay raised the fence to 8
	t.append(on("list", 8, "rejected"), written)
	t.append(on("list", 8, "another"), replayed)
	t.restart()
	t.append(on("list", 1, "rejected"), replayed)
	t.append(on("list", 9, "another"), replayed)
	t.append(on("list", 8, ""), stale)
}
