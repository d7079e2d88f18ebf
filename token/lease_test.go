package token_test

import (
	"crypto/sha256"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

// leaseSet is a lease whose keys are all exclusive.
type leaseSet []token.Write

func (s leaseSet) Writes() ([]token.Write, error) { return s, nil }
func (s leaseSet) Reads() ([]token.Write, error)  { return s, nil }

func TestLease_Invalid(t *testing.T) {
	for name, lease := range map[string]token.Lease{
		"nil":                      nil,
		"no key":                   leaseSet{},
		"zero token":               leaseSet{held("a", 1), held("b", 0)},
		"not sorted":               leaseSet{held("b", 1), held("a", 1)},
		"repeated key":             leaseSet{held("a", 1), held("a", 1)},
		"nil with idempotency key": token.WithIdempotencyKey(nil, "op"),
		"nil with fingerprint":     token.WithFingerprint(nil, []byte("request")),
		"fingerprint without key":  token.WithFingerprint(held("a", 1), []byte("request")),
		"empty idempotency key":    token.WithIdempotencyKey(held("a", 1), ""),
	} {
		_, err := token.WritesOf(lease)
		require.ErrorIs(t, err, token.ErrInvalid, name)
		_, err = token.ReadsOf(lease)
		require.ErrorIs(t, err, token.ErrInvalid, name)
	}
}

func TestWithIdempotencyKey_AppliesToEachWrite(t *testing.T) {
	set := leaseSet{held("a", 1), held("b", 2)}
	writes, err := token.WritesOf(token.WithIdempotencyKey(set, "op"))
	require.NoError(t, err)
	require.Equal(t, []token.Write{
		{Resource: "a", Token: 1, IdempotencyKey: "op"},
		{Resource: "b", Token: 2, IdempotencyKey: "op"},
	}, writes)
	require.Empty(t, set[0].IdempotencyKey, "the original lease is unchanged")
}

func TestWithFingerprint_AppliesToEachWriteInEitherOrder(t *testing.T) {
	set := leaseSet{held("a", 1), held("b", 2)}
	for _, request := range [][]byte{nil, []byte("amount=5")} {
		want := []token.Write{
			{Resource: "a", Token: 1, IdempotencyKey: "op", Fingerprint: sha256.Sum256(request)},
			{Resource: "b", Token: 2, IdempotencyKey: "op", Fingerprint: sha256.Sum256(request)},
		}
		for _, lease := range []token.Lease{
			token.WithFingerprint(token.WithIdempotencyKey(set, "op"), request),
			token.WithIdempotencyKey(token.WithFingerprint(set, request), "op"),
		} {
			writes, err := token.WritesOf(lease)
			require.NoError(t, err)
			require.Equal(t, want, writes)
		}
	}
	require.Zero(t, set[0].Fingerprint, "the original lease is unchanged")
}

func TestGuard_RefusesIdempotencyKey(t *testing.T) {
	var guard token.Guard
	lease := token.WithIdempotencyKey(held("a", 1), "op")
	nothing := func() error { return nil }
	require.ErrorIs(t, guard.Do(lease, nothing), token.ErrInvalid)
	require.ErrorIs(t, guard.Read(lease, nothing), token.ErrInvalid)
	require.Zero(t, guard.Highest("a"))
}

func TestGuard_LeaseSetRaisesAllFencesOrNone(t *testing.T) {
	var guard token.Guard
	calls := 0
	count := func() error {
		calls++
		return nil
	}
	require.NoError(t, guard.Do(leaseSet{held("a", 3), held("b", 7)}, count))
	partlyStale := leaseSet{held("a", 4), held("b", 6)}
	require.ErrorIs(t, guard.Do(partlyStale, count), token.ErrStale)
	require.ErrorIs(t, guard.Read(partlyStale, count), token.ErrStale)
	require.Equal(t, 1, calls)
	require.Equal(t, token.Token(3), guard.Highest("a"))
	require.Equal(t, token.Token(7), guard.Highest("b"))
}

func TestWithIdempotencyKey_CopiesResourceOfWrite(t *testing.T) {
	var reused testutil.ReusedStrings
	lease := token.WithIdempotencyKey(token.Write{Resource: reused.New("a"), Token: 5}, "once")
	reused.Overwrite()
	writes, err := lease.Writes()
	require.NoError(t, err)
	require.Equal(t, "a", writes[0].Resource)
}

func TestWithIdempotencyKey_CopiesKey(t *testing.T) {
	var reused testutil.ReusedStrings
	lease := token.WithIdempotencyKey(held("disk", 5), token.IdempotencyKey(reused.New("invoice")))
	reused.Overwrite()
	writes, err := lease.Writes()
	require.NoError(t, err)
	require.Equal(t, []token.Write{{Resource: "disk", Token: 5, IdempotencyKey: "invoice"}}, writes)
}
