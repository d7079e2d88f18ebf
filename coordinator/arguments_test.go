package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/token"
)

func TestArguments_BoundaryValues(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		_, n := r.setup(t, 1)
		co := n.Coordinator()
		const minTTL = harness.MinTTL
		data := "\x00\xff\xc3(\n" + strings.Repeat("é", 600)
		zeroFirst := data[:1024]
		for name, opt := range map[string]coordinator.AcquireOption{
			"min TTL":           coordinator.WithTTL(minTTL),
			"max TTL":           coordinator.WithTTL(24 * time.Hour),
			"shortest max hold": coordinator.WithMaxHold(minTTL),
			"longest max hold":  coordinator.WithMaxHold(math.MaxInt64),
			"max permits":       coordinator.WithPermits(math.MaxInt32, math.MaxInt32),
			"max lock-delay":    coordinator.WithLockDelay(time.Minute),
			"max wait":          coordinator.WithWaitTimeout(math.MaxInt64),
			"empty metadata":    coordinator.WithMetadata(""),
			"max metadata":      coordinator.WithMetadata(data[1:1025]),
			"leading NUL":       coordinator.WithMetadata(zeroFirst),
			"min request ID":    coordinator.WithRequestID("\x00"),
			"max request ID":    coordinator.WithRequestID(data[:128]),
		} {
			harness.Release(t, n.Acquire(t, name, opt))
			lease, err := n.TryAcquire(t, name, opt)
			require.NoError(t, err, name)
			holder := n.Inspect(t, name).Holder
			require.Equal(t, lease.Token(), holder.Token, name)
			require.Contains(t, []string{"", data[1:1025], zeroFirst}, holder.Metadata)
			require.Contains(t, []string{"", "\x00", data[:128]}, holder.RequestID)
		}

		step(t, "max hold does not overflow", func() {
			lease := n.Acquire(t, "forever", coordinator.WithMaxHold(math.MaxInt64))
			require.NoError(t, lease.EnsureRemaining(harness.Context(t), harness.TTL*89/100))
			harness.RequireHeld(t, lease)
			require.Equal(t, lease.Token(), n.Inspect(t, "forever").Holder.Token)
		})
		step(t, "equal WithPermits options", func() {
			harness.Release(t, n.Acquire(t, "semaphore", coordinator.WithPermits(1, 2), coordinator.WithPermits(1, 2)))
		})
		step(t, "duplicates do not count toward MaxKeys", func() {
			keys := make([]string, 64*100)
			for i := range keys {
				keys[i] = strings.Repeat("k", i%64+1)
			}
			set, err := co.AcquireAll(harness.Context(t), keys)
			require.NoError(t, err)
			require.Len(t, set.Keys(), 64)
			require.NoError(t, set.Release(harness.Context(t)))
		})
		step(t, "non-positive EnsureRemaining", func() {
			lease := n.Acquire(t, "held")
			before := n.Status().Batches
			for _, d := range []time.Duration{0, -1, math.MinInt64} {
				require.NoError(t, lease.EnsureRemaining(harness.Context(t), d))
			}
			require.Equal(t, before, n.Status().Batches)
		})
	})
}

// Invalid calls return a descriptive error and propose nothing.
func TestArguments_Invalid(t *testing.T) {
	forEachRole(t, func(t *testing.T, r role) {
		c, n := r.setup(t, 1)
		b := &invalidCalls{
			t: t, co: n.Coordinator(), ctx: harness.Context(t),
			lease: n.Acquire(t, "held"),
			named: n.Acquire(t, "named", coordinator.WithRequestID("id")),
		}
		var err error
		b.set, err = b.co.AcquireAll(b.ctx, []string{c.KeyIn(1, "set"), c.KeyIn(2, "set"), c.KeyIn(3, "set")})
		require.NoError(t, err)
		time.Sleep(harness.ElectionTimeout) // until the parts of the set are confirmed
		before := dumpGroups(t, c, n)
		status := b.co.Status()

		step(t, "options", func() { requireRejected(t, b.options(), 1) })
		// Repeated, because a select between two ready channels is random.
		step(t, "contexts", func() { requireRejected(t, b.contexts(), 100) })
		step(t, "keys", func() { requireRejected(t, b.keys(), 1) })
		step(t, "other", func() { requireRejected(t, b.others(), 1) })

		require.Equal(t, before, dumpGroups(t, c, n))
		now := b.co.Status()
		require.Equal(t, status.Batches+harness.Groups, now.Batches) // from dumpGroups
		require.Equal(t, status.Requests, now.Requests)
		for _, lease := range []harness.Handle{b.lease, b.named, b.set} {
			require.True(t, lease.Held())
			require.NoError(t, lease.Release(b.ctx))
		}
		c.WaitIdle(t)
	})
}

// invalidCall is a call and the error it must return.
type invalidCall struct {
	op       string // expected Error.Op
	call     func() error
	wantErr  error
	wantText []string
}

// invalidCalls builds the test cases. Its leases stay held throughout.
type invalidCalls struct {
	t            *testing.T
	co           *coordinator.Coordinator
	ctx          context.Context
	lease, named *coordinator.Lease // named has the request ID "id"
	set          *coordinator.LeaseSet
}

type options = []coordinator.AcquireOption

// single returns the calls that take one key, by name.
func (b *invalidCalls) single(ctx context.Context, key string, opts options) map[string]func() error {
	return map[string]func() error{
		"Acquire":    func() error { _, err := b.co.Acquire(ctx, key, opts...); return err },
		"TryAcquire": func() error { _, err := b.co.TryAcquire(ctx, key, opts...); return err },
		"Do": func() error {
			return b.co.Do(ctx, key, func(context.Context, *coordinator.Lease) error {
				b.t.Errorf("fn called for %q", key)
				return nil
			}, opts...)
		},
	}
}

// multi returns the calls that take a list of keys, by name.
func (b *invalidCalls) multi(ctx context.Context, keys []string, opts options) map[string]func() error {
	return map[string]func() error{
		"AcquireAll":    func() error { _, err := b.co.AcquireAll(ctx, keys, opts...); return err },
		"TryAcquireAll": func() error { _, err := b.co.TryAcquireAll(ctx, keys, opts...); return err },
		"DoAll": func() error {
			return b.co.DoAll(ctx, keys, func(context.Context, *coordinator.LeaseSet) error {
				b.t.Errorf("fn called for %q", keys)
				return nil
			}, opts...)
		},
	}
}

// expect returns one test case per call.
func expect(calls map[string]func() error, wantErr error, wantText ...string) (cases []invalidCall) {
	for op, call := range calls {
		cases = append(cases, invalidCall{op, call, wantErr, wantText})
	}
	return cases
}

func (b *invalidCalls) keys() (cases []invalidCall) {
	for _, bad := range []struct{ key, wantText string }{
		{"", "empty"},
		{strings.Repeat("k", 513), "513 bytes"},
		{strings.Repeat("\xff", 4<<10), "4096 bytes"},
		{strings.Repeat("k", 1<<20), "1048576 bytes"},
	} {
		cases = append(cases, expect(b.single(b.ctx, bad.key, nil), coordinator.ErrInvalid, bad.wantText)...)
		cases = append(cases, expect(b.multi(b.ctx, []string{"good", bad.key}, nil), coordinator.ErrInvalid, bad.wantText)...)
		cases = append(cases,
			invalidCall{"Watch", func() error { return watchErr(b.ctx, b.co, bad.key) }, coordinator.ErrInvalid, []string{bad.wantText}},
			invalidCall{"Revoke", func() error { return b.co.Revoke(b.ctx, bad.key, 1, "reason") }, coordinator.ErrInvalid, []string{bad.wantText}},
			invalidCall{"Inspect", func() error { _, err := b.co.Inspect(b.ctx, bad.key); return err }, coordinator.ErrInvalid, []string{bad.wantText}},
			invalidCall{"LookupRequest", func() error { _, err := b.co.LookupRequest(b.ctx, bad.key, "id"); return err }, coordinator.ErrInvalid, []string{bad.wantText}})
	}
	tooMany := make([]string, 65)
	for i := range tooMany {
		tooMany[i] = fmt.Sprint("key-", i)
	}
	cases = append(cases, expect(b.multi(b.ctx, nil, nil), coordinator.ErrInvalid, "0 keys")...)
	cases = append(cases, expect(b.multi(b.ctx, []string{}, nil), coordinator.ErrInvalid, "0 keys")...)
	cases = append(cases, expect(b.multi(b.ctx, tooMany, nil), coordinator.ErrInvalid, "65 keys", "Limits.MaxKeys")...)
	cases = append(cases, expect(b.multi(b.ctx, append(tooMany, tooMany...), nil), coordinator.ErrInvalid, "65 keys")...)
	return append(cases, expect(b.multi(b.ctx, []string{"", strings.Repeat("k", 600)}, nil), coordinator.ErrInvalid,
		"empty", "600 bytes")...)
}

func (b *invalidCalls) options() (cases []invalidCall) {
	const minTTL = 4 * member.DefaultSingleNodeElectionTimeout
	text := strings.Repeat("é", 600)
	for _, bad := range []struct {
		opts     options
		wantText []string
	}{
		{options{coordinator.WithTTL(0)}, []string{"TTL is 0s"}},
		{options{coordinator.WithTTL(-1)}, []string{"TTL is -1ns"}},
		{options{coordinator.WithTTL(math.MinInt64)}, []string{"TTL is -2562047h47m16.854775808s"}},
		{options{coordinator.WithTTL(minTTL - 1)}, []string{"TTL is 399.999999ms"}},
		{options{coordinator.WithTTL(24*time.Hour + 1)}, []string{"TTL is 24h0m0.000000001s"}},
		{options{coordinator.WithTTL(math.MaxInt64)}, []string{"TTL is 2562047h47m16.854775807s"}},
		{options{coordinator.WithMaxHold(0)}, []string{"max hold is 0s"}},
		{options{coordinator.WithMaxHold(math.MinInt64)}, []string{"max hold is -2562047h"}},
		{options{coordinator.WithMaxHold(minTTL - 1)}, []string{"max hold is 399.999999ms"}},
		{options{coordinator.WithWaitTimeout(-1)}, []string{"wait timeout is -1ns"}},
		{options{coordinator.WithWaitTimeout(math.MinInt64)}, []string{"wait timeout is -2562047h"}},
		{options{coordinator.WithMetadata(text[:1025])}, []string{"metadata", "1025 bytes", "1024"}},
		{options{coordinator.WithMetadata(strings.Repeat("m", 16<<20))}, []string{"metadata", "16777216 bytes"}},
		{options{coordinator.WithRequestID("")}, []string{"request ID is empty"}},
		{options{coordinator.WithRequestID(text[:129])}, []string{"request ID", "129 bytes", "128"}},
		{options{coordinator.WithRequestID("id")}, []string{`request ID "id"`, "in use"}},
		{options{coordinator.WithPermits(0, 3)}, []string{"0 permits"}},
		{options{coordinator.WithPermits(-1, 3)}, []string{"-1 permits"}},
		{options{coordinator.WithPermits(4, 3)}, []string{"4 permits", "capacity of 3"}},
		{options{coordinator.WithPermits(1, 0)}, []string{"capacity is 0"}},
		{options{coordinator.WithPermits(1, 2), coordinator.WithPermits(1, 5)}, []string{"given twice", "nest two calls"}},
		{options{coordinator.WithPermits(1, 5), coordinator.WithPermits(2, 5), coordinator.WithPermits(2, 5)}, []string{"given twice"}},
		{options{coordinator.WithPermits(1, 3), coordinator.WithShared()}, []string{"cannot be combined"}},
		{options{coordinator.WithPermits(1, 3), coordinator.WithSharedKeys("key")}, []string{"cannot be combined"}},
		{options{coordinator.WithShared(), coordinator.WithSharedKeys("key")}, []string{"cannot be combined"}},
		{options{coordinator.WithSharedKeys("missing")}, []string{"missing", "not part of the request"}},
		{options{coordinator.WithMinHold(0)}, []string{"minimum hold is 0s"}},
		{options{coordinator.WithMinHold(24*time.Hour + 1)}, []string{"minimum hold is 24h0m0.000000001s"}},
		{options{coordinator.WithMinHold(time.Hour), coordinator.WithMaxHold(time.Minute)}, []string{"max hold of 1m0s"}},
		{options{coordinator.WithLockDelay(0)}, []string{"lock-delay is 0s"}},
		{options{coordinator.WithLockDelay(time.Minute + 1)}, []string{"lock-delay is 1m0.000000001s"}},
		{options{nil}, []string{"option 0 is nil"}},
		{options{coordinator.WithTTL(-1), nil, coordinator.WithWaitTimeout(-1)}, []string{"option 1 is nil", "TTL is -1ns", "wait timeout is -1ns"}},
	} {
		cases = append(cases, expect(b.single(b.ctx, "key", bad.opts), coordinator.ErrInvalid, bad.wantText...)...)
		cases = append(cases, expect(b.multi(b.ctx, []string{"key", "other"}, bad.opts), coordinator.ErrInvalid, bad.wantText...)...)
	}
	for _, opt := range (options{coordinator.WithShared(), coordinator.WithPermits(1, 1), coordinator.WithMinHold(1), coordinator.WithLockDelay(1)}) {
		cases = append(cases, expect(b.single(b.ctx, "named", options{coordinator.WithRequestID("id"), opt}), coordinator.ErrInvalid, "different keys or options")...)
	}
	return append(cases, expect(b.multi(b.ctx, nil, options{coordinator.WithTTL(-1)}), coordinator.ErrInvalid, "0 keys", "TTL is -1ns")...)
}

// contexts covers contexts that are done. Shutdown and Release accept those.
func (b *invalidCalls) contexts() (cases []invalidCall) {
	canceled, cancel := context.WithCancelCause(b.ctx)
	cancel(errors.New("custom cause"))
	expired, stop := context.WithDeadline(b.ctx, time.Now().Add(-time.Second))
	stop()
	for _, bad := range []struct {
		ctx      context.Context
		wantErr  error
		wantText []string
	}{
		{canceled, context.Canceled, []string{"custom cause"}},
		{expired, context.DeadlineExceeded, nil},
	} {
		cases = append(cases, expect(b.single(bad.ctx, "key", nil), bad.wantErr, bad.wantText...)...)
		cases = append(cases, expect(b.single(bad.ctx, "held", nil), bad.wantErr, bad.wantText...)...)
		cases = append(cases, expect(b.single(bad.ctx, "key", options{coordinator.WithRequestID("another")}), bad.wantErr, bad.wantText...)...)
		cases = append(cases, expect(b.multi(bad.ctx, []string{"a", "b", "c"}, nil), bad.wantErr, bad.wantText...)...)
		cases = append(cases,
			invalidCall{"Inspect", func() error { _, err := b.co.Inspect(bad.ctx, "key"); return err }, bad.wantErr, bad.wantText},
			invalidCall{"LookupRequest", func() error { _, err := b.co.LookupRequest(bad.ctx, "key", "id"); return err }, bad.wantErr, bad.wantText},
			invalidCall{"Watch", func() error { return watchErr(bad.ctx, b.co, "key") }, bad.wantErr, bad.wantText},
			invalidCall{"List", func() error { return listErr(bad.ctx, b.co, "") }, bad.wantErr, bad.wantText},
			invalidCall{"Revoke", func() error { return b.co.Revoke(bad.ctx, "held", b.lease.Token(), "reason") }, bad.wantErr, bad.wantText},
			invalidCall{"WaitAvailable", func() error { return b.co.WaitAvailable(bad.ctx) }, bad.wantErr, bad.wantText},
			invalidCall{"EnsureRemaining", func() error { return b.lease.EnsureRemaining(bad.ctx, harness.TTL*85/100) }, bad.wantErr, bad.wantText},
			invalidCall{"EnsureRemaining", func() error { return b.set.EnsureRemaining(bad.ctx, 0) }, bad.wantErr, bad.wantText})
	}
	return cases
}

func (b *invalidCalls) others() []invalidCall {
	tooLong := []string{"less than 7.2s"}
	list := func(prefix string, opt coordinator.ReadOption, wantText ...string) invalidCall {
		return invalidCall{"List", func() error { return listErr(b.ctx, b.co, prefix, opt) }, coordinator.ErrInvalid, wantText}
	}
	revoke := func(tok token.Token, reason string, wantText ...string) invalidCall {
		return invalidCall{"Revoke", func() error { return b.co.Revoke(b.ctx, "held", tok, reason) }, coordinator.ErrInvalid, wantText}
	}
	return []invalidCall{
		list("", coordinator.WithMaxWaiters(-1), "WithMaxWaiters is -1"),
		list("", nil, "nil"),
		list("", coordinator.WithStartAfter(strings.Repeat("k", 513)), "WithStartAfter", "512"),
		list(strings.Repeat("k", 513), coordinator.WithStaleRead(), "prefix", "512"),
		revoke(0, "", "token is zero", "reason is empty"),
		revoke(b.lease.Token(), strings.Repeat("r", 513), "513 bytes"),
		revoke(b.lease.Token(), "a\nb", "control characters"),
		{"Do", func() error { return b.co.Do(b.ctx, "key", nil) }, coordinator.ErrInvalid, []string{"function is nil"}},
		{"DoAll", func() error { return b.co.DoAll(b.ctx, []string{"key"}, nil) }, coordinator.ErrInvalid, []string{"function is nil"}},
		{"LookupRequest", func() error { _, err := b.co.LookupRequest(b.ctx, "key", ""); return err }, coordinator.ErrInvalid, []string{"request ID is empty"}},
		{"LookupRequest", func() error { _, err := b.co.LookupRequest(b.ctx, "key", strings.Repeat("i", 129)); return err }, coordinator.ErrInvalid, []string{"request ID", "129 bytes"}},
		{"EnsureRemaining", func() error { return b.lease.EnsureRemaining(b.ctx, harness.TTL*9/10) }, coordinator.ErrInvalid, tooLong},
		{"EnsureRemaining", func() error { return b.lease.EnsureRemaining(b.ctx, math.MaxInt64) }, coordinator.ErrInvalid, tooLong},
		{"EnsureRemaining", func() error { return b.set.EnsureRemaining(b.ctx, harness.TTL) }, coordinator.ErrInvalid, tooLong},
	}
}

func requireRejected(t *testing.T, cases []invalidCall, times int) {
	for i, tc := range cases {
		err := tc.call()
		var e *coordinator.Error
		require.ErrorAs(t, err, &e, "case %d, %s: %q", i, tc.op, tc.wantText)
		require.ErrorIs(t, err, tc.wantErr)
		for _, text := range tc.wantText {
			assert.ErrorContains(t, err, text)
		}
		require.Equal(t, tc.op, e.Op, "%v", err)
		require.Equal(t, coordinator.OutcomeNotApplied, e.Outcome, "%v", err)
		require.Less(t, len(err.Error()), 500) // oversized input is not echoed
		for range times - 1 {
			require.ErrorIs(t, tc.call(), tc.wantErr)
		}
	}
}

// batchFields matches the fields of a dump that change with every batch.
var batchFields = regexp.MustCompile(` (applied|last|used|nonce|wall)=\d+`)

// dumpGroups returns the state of every replica without batchFields. It first
// commits one batch per group to flush anything n has proposed.
func dumpGroups(t *testing.T, c *harness.Cluster, n *harness.Node) (dumps []string) {
	t.Helper()
	for group := 1; group <= harness.Groups; group++ {
		n.LookupRequest(t, c.KeyIn(group, "round trip"), "unused")
	}
	require.NoError(t, c.WaitEqualDumps(harness.Context(t)))
	for group := 1; group <= harness.Groups; group++ {
		for _, dump := range c.Dumps(group) {
			dumps = append(dumps, batchFields.ReplaceAllString(dump.Text, ""))
		}
	}
	return dumps
}
