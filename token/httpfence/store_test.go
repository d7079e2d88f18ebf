package httpfence_test

import (
	"context"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/httpfence/internal/storetest"
)

func newMemory(t testing.TB, cfg httpfence.MemoryConfig) *httpfence.MemoryStore {
	t.Helper()
	m, err := httpfence.NewMemoryStore(cfg)
	require.NoError(t, err)
	return m
}

func TestMemoryStore_Conformance(t *testing.T) {
	storetest.Run(t, func(t *testing.T) httpfence.Store {
		return newMemory(t, httpfence.MemoryConfig{MaxIdempotencyKeys: storetest.MaxIdempotencyKeys})
	})
}

func TestMemoryStore_Limits(t *testing.T) {
	ctx := context.Background()
	t.Run("size stays bounded", func(t *testing.T) {
		m := newMemory(t, httpfence.MemoryConfig{MaxIdempotencyKeys: 4, MaxResources: 3, MaxResponseBytes: 1000})
		for i := range 2000 {
			record := storetest.Pending(1, byte(i))
			key, resource := token.IdempotencyKey(fmt.Sprint(i)), fmt.Sprint(i%3)
			require.NoError(t, m.Save(ctx, resource, httpfence.Change{Highest: 1, IdempotencyKey: key, Record: record}))
			record.Response = &httpfence.Response{Status: 200, Body: []byte(strings.Repeat("x", i%300))}
			require.NoError(t, m.Save(ctx, resource, httpfence.Change{IdempotencyKey: key, Record: record}))
			counts := m.Counts()
			require.LessOrEqual(t, counts.Resources, 3)
			require.LessOrEqual(t, counts.IdempotencyKeys, 12)
			require.LessOrEqual(t, counts.ResponseBytes, int64(1000))
		}
		require.Equal(t, 12, m.Counts().IdempotencyKeys)
		for i := range 2000 {
			require.NoError(t, m.Save(ctx, fmt.Sprint(i%3), httpfence.Change{IdempotencyKey: token.IdempotencyKey(fmt.Sprint(i))}))
		}
		require.Equal(t, httpfence.Counts{Resources: 3}, m.Counts())
	})
	t.Run("oversized response keeps its status", func(t *testing.T) {
		m := newMemory(t, httpfence.MemoryConfig{MaxResponseBytes: 10})
		for key, body := range map[token.IdempotencyKey]string{"fits": "0123456789", "not": "x"} {
			record := storetest.Pending(1, 1)
			record.Response = &httpfence.Response{Status: 202, Body: []byte(body)}
			if key == "not" {
				record.Response.Header = map[string][]string{"Name": {"0123456"}}
				record.Response.Body = nil
			}
			require.NoError(t, m.Save(ctx, string(key), httpfence.Change{IdempotencyKey: key, Record: record}))
		}
		state, err := m.Load(ctx, "fits", "fits")
		require.NoError(t, err)
		first := state.Record.Response
		state, err = m.Load(ctx, "not", "not")
		require.NoError(t, err)
		second := state.Record.Response
		require.True(t, first.Omitted != second.Omitted, "exactly one response fits")
		require.Equal(t, 202, first.Status)
		require.Equal(t, 202, second.Status)
	})
	t.Run("full store rejects new resources", func(t *testing.T) {
		m := newMemory(t, httpfence.MemoryConfig{MaxResources: 2})
		require.NoError(t, m.Save(ctx, "a", httpfence.Change{Highest: 1}))
		require.NoError(t, m.Save(ctx, "b", httpfence.Change{Highest: 1}))
		require.ErrorIs(t, m.Save(ctx, "c", httpfence.Change{Highest: 1}), httpfence.ErrFull)
		require.NoError(t, m.Save(ctx, "a", httpfence.Change{Highest: 2}))
		state, err := m.Load(ctx, "c", "")
		require.NoError(t, err)
		require.Zero(t, state)
	})
}

func TestMemoryStore_Defaults(t *testing.T) {
	testutil.Integration(t)
	ctx := context.Background()
	m := newMemory(t, httpfence.MemoryConfig{})
	for i := range 65 {
		change := httpfence.Change{IdempotencyKey: token.IdempotencyKey(fmt.Sprint(i)), Record: storetest.Pending(1, 1)}
		require.NoError(t, m.Save(ctx, "a", change))
	}
	require.Equal(t, 64, m.Counts().IdempotencyKeys)
	for i := range 9999 {
		require.NoError(t, m.Save(ctx, fmt.Sprint(i), httpfence.Change{Highest: 1}))
	}
	require.ErrorIs(t, m.Save(ctx, "one more", httpfence.Change{Highest: 1}), httpfence.ErrFull)
	big := storetest.Pending(1, 1)
	big.Response = &httpfence.Response{Status: 200, Body: make([]byte, 64<<20+1)}
	require.NoError(t, m.Save(ctx, "a", httpfence.Change{IdempotencyKey: "big", Record: big}))
	state, err := m.Load(ctx, "a", "big")
	require.NoError(t, err)
	require.True(t, state.Record.Response.Omitted)
}

func TestMemoryStore_InvalidConfig(t *testing.T) {
	_, err := httpfence.NewMemoryStore(httpfence.MemoryConfig{MaxResources: -1, MaxIdempotencyKeys: -2, MaxResponseBytes: -3})
	require.ErrorIs(t, err, token.ErrInvalid)
	for _, field := range []string{"MaxResources is -1", "MaxIdempotencyKeys is -2", "MaxResponseBytes is -3"} {
		require.ErrorContains(t, err, field)
	}
}
