package fencetest_test

import (
	"testing"

	"github.com/palisade-go/palisade/token/fencetest"
)

func TestTokenGuard_Conformance(t *testing.T) {
	opts := fencetest.Options{NoIdempotencyKeys: true, KeepsFenceOfFailedWrite: true, Seed: *fencetest.SeedFlag}
	fencetest.Run(t, opts, func(*testing.T) fencetest.Guard {
		return &memory{lists: make(map[string][]string)}
	})
}
