package session

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/caller/session/batcher"
)

func TestCongestion_RoundTripMeasuredInQueue(t *testing.T) {
	var b batcher.Batcher
	c := newCongestion(time.Second)
	f := &batcher.Inflight{Attempt: 1, Acquires: 1000}
	now := f.FirstSend.Add(time.Second)
	b.RecordRoundTrip(f, now)
	c.applied(&b, f, 1, now)
	require.Equal(t, 500, c.room(&b, now))
}
