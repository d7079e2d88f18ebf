package fencetest_test

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/fencetest"
)

// memory adapts token.Guard to fencetest.Guard.
type memory struct {
	guard token.Guard
	mu    sync.Mutex
	lists map[string][]string
}

// Append checks the context itself, because token.Guard does not.
func (m *memory) Append(ctx context.Context, w token.Write, entry string) (token.Receipt, error) {
	if err := ctx.Err(); err != nil {
		return token.Receipt{}, err
	}
	receipt := token.Receipt{Token: w.Token}
	err := m.guard.Do(w, func() error {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.lists[w.Resource] = append(m.lists[w.Resource], entry)
		receipt.Value = strconv.AppendInt(nil, int64(len(m.lists[w.Resource])), 10)
		if strings.HasPrefix(entry, "fail") {
			return errors.New("injected failure")
		}
		return nil
	})
	return receipt, err
}

func (m *memory) Accept(ctx context.Context, w token.Write) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	return m.guard.Accept(w)
}

func (m *memory) ReadEntries(ctx context.Context, resource string, t token.Token, checked func()) (list []string, err error) {
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	err = m.guard.Read(token.Write{Resource: resource, Token: t}, func() error {
		checked()
		list, err = m.Entries(ctx, resource)
		return err
	})
	return list, err
}

func (m *memory) Highest(_ context.Context, resource string) (token.Token, error) {
	return m.guard.Highest(resource), nil
}

func (m *memory) Entries(_ context.Context, resource string) ([]string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Clone(m.lists[resource]), nil
}

// This example tests token.Guard, which has no idempotency keys and cannot roll
// back a failed write.
func ExampleRun() {
	// func TestGuard(t *testing.T)
	_ = func(t *testing.T) {
		opts := fencetest.Options{NoIdempotencyKeys: true, KeepsFenceOfFailedWrite: true}
		fencetest.Run(t, opts, func(*testing.T) fencetest.Guard {
			return &memory{lists: make(map[string][]string)}
		})
	}
}
