package coordinator

import (
	"context"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/transport"
)

func TestAcquire_CopiesKey(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		var reused testutil.ReusedStrings
		lease := mustAcquire(t, c, reused.New("key"))
		want := []token.Write{{Resource: "key", Token: lease.Token()}}
		reused.Overwrite()

		writes, err := lease.Writes()
		require.NoError(t, err)
		require.Equal(t, want, writes)
		require.NoError(t, lease.Release(t.Context()))
	})
}

// An option can outlive its arguments, as those of an election do.
func TestOptions_CopyStrings(t *testing.T) {
	var reused testutil.ReusedStrings
	metadata := WithMetadata(reused.New("metadata"))
	id := WithRequestID(reused.New("id"))
	sharedKeys := WithSharedKeys(reused.New("key"))
	secret := WithSecret(reused.New("secret"))
	startAfter := WithStartAfter(reused.New("after"))
	reused.Overwrite()

	var acquire acquireOptions
	metadata(&acquire)
	id(&acquire)
	sharedKeys(&acquire)
	assert.Equal(t, "metadata", acquire.metadata)
	assert.Equal(t, "id", acquire.id)
	assert.Equal(t, []string{"key"}, acquire.sharedKeys)
	var detach detachOptions
	secret(&detach)
	assert.Equal(t, "secret", detach.secret)
	var read readOptions
	startAfter(&read)
	assert.Equal(t, "after", read.startAfter)
}

func TestTracePropagator_ResultIsCopied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reused testutil.ReusedStrings
		c, _ := openFake(t, ClientConfig{Observers: []Observer{fixedTrace(reused.New("trace"))}})
		trace := c.events.trace(t.Context())
		reused.Overwrite()
		require.Equal(t, "trace", trace)
	})
}

func TestError_HasCopyOfKey(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		canceled, cancel := context.WithCancel(t.Context())
		cancel()
		for op, call := range map[string]func(key string) error{
			"Acquire": func(key string) error {
				_, err := c.Acquire(canceled, key)
				return err
			},
			"Inspect": func(key string) error {
				_, err := c.Inspect(canceled, key)
				return err
			},
			"LookupRequest": func(key string) error {
				_, err := c.LookupRequest(canceled, key, "id")
				return err
			},
			"Do without a function": func(key string) error { return c.Do(canceled, key, nil) },
		} {
			var reused testutil.ReusedStrings
			err := call(reused.New("key"))
			reused.Overwrite()
			assert.ErrorContains(t, err, `"key"`, op)
		}
	})
}

// A client's request stays queued for its connection after the call was canceled.
func TestRequests_HaveCopiesOfStrings(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, b *fakeMember) {
		var reused testutil.ReusedStrings
		lease := mustAcquire(t, c, "key")
		_, err := c.LookupRequest(t.Context(), "key", reused.New("id"))
		require.NoError(t, err)
		require.NoError(t, c.Revoke(t.Context(), reused.New("key"), lease.Token(), reused.New("reason")))
		reused.Overwrite()

		assert.Equal(t, "id", b.lastLookup.Load().RequestID)
		revoke := b.LastChange.Load().Revoke
		assert.Equal(t, "key", revoke.Key)
		assert.Equal(t, "reason", revoke.Reason)
	})
}

func TestIterators_CopyArguments(t *testing.T) {
	runFake(t, func(t *testing.T, c *Coordinator, _ *fakeMember) {
		mustAcquire(t, c, "job/1")
		mustAcquire(t, c, "job/2")
		var reused testutil.ReusedStrings
		opts := []ReadOption{WithStartAfter("job/1")}
		list := c.List(t.Context(), reused.New("job/"), opts...)
		watch := c.Watch(t.Context(), reused.New("job/1"))
		reused.Overwrite()
		opts[0] = WithStaleRead()

		var listed []string
		for info, err := range list {
			require.NoError(t, err)
			listed = append(listed, info.Key)
		}
		assert.Equal(t, []string{"job/2"}, listed)
		for info, err := range watch {
			require.NoError(t, err)
			assert.Equal(t, "job/1", info.Key)
			break
		}
	})
}

// slowHandler is a slog.Handler that takes a second to handle a record.
type slowHandler struct{ slog.Handler }

func (h slowHandler) Handle(ctx context.Context, r slog.Record) error {
	time.Sleep(time.Second)
	return h.Handler.Handle(ctx, r)
}

func TestLogger_CopiesStrings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var output testutil.Buffer
		d := newDispatcher(nil, slog.New(slowHandler{slog.NewTextHandler(&output, nil)}))
		defer d.close()
		d.logger.Warn("first")
		synctest.Wait() // the next record stays queued while the handler sleeps

		var reused testutil.ReusedStrings
		logger := d.logger.With(reused.New("a"), reused.New("1")).WithGroup(reused.New("b"))
		logger.Warn(reused.New("second"), slog.Group(reused.New("c"), reused.New("d"), reused.New("2")))
		reused.Overwrite()

		synctest.Sleep(time.Minute)
		require.Contains(t, output.String(), "msg=second a=1 b.c.d=2")
	})
}

func TestConfig_CopiesStrings(t *testing.T) {
	config := func(text func(string) string) ClientConfig {
		return ClientConfig{
			Cluster:  text("cluster"),
			Seeds:    []string{text("seed:1")},
			TLS:      transport.TLS{CAFile: text("ca"), CertFile: text("cert"), KeyFile: text("key")},
			Name:     text("name"),
			Instance: text("instance"),
		}.withDefaults()
	}
	var reused testutil.ReusedStrings
	got := config(reused.New)
	reused.Overwrite()
	require.Equal(t, config(func(s string) string { return s }), got)
}
