package driver

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// fakeFollower needs a fixed time for each record. Like a socket, it accepts records meanwhile.
type fakeFollower struct {
	syncTime time.Duration
	records  chan struct{}
}

func (f fakeFollower) Write(p []byte) (int, error) {
	f.records <- struct{}{}
	return len(p), nil
}

func (f fakeFollower) Read([]byte) (int, error) {
	if _, ok := <-f.records; !ok {
		return 0, io.EOF
	}
	time.Sleep(f.syncTime)
	return 1, nil
}

func TestFloorLeader_Commit(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name      string
		leader    time.Duration
		followers []time.Duration
		want      []time.Duration // when each operation completes
	}{
		{"waits for its own sync", 5 * ms, []time.Duration{ms, ms}, []time.Duration{5 * ms, 10 * ms}},
		{"waits for the faster follower", ms, []time.Duration{3 * ms, 2 * ms}, []time.Duration{2 * ms, 4 * ms}},
		{"leaves a follower only one record behind", ms, []time.Duration{ms, 10 * ms}, []time.Duration{ms, 10 * ms, 20 * ms}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				defer time.Sleep(time.Second) // lets the followers finish
				var followers []io.ReadWriter
				for _, syncTime := range c.followers {
					f := fakeFollower{syncTime, make(chan struct{}, len(c.want))}
					defer close(f.records)
					followers = append(followers, f)
				}
				store := func([]byte) error {
					time.Sleep(c.leader)
					return nil
				}
				l := newFloorLeader(store, followers)
				start := time.Now()
				for _, want := range c.want {
					require.NoError(t, l.commit())
					require.Equal(t, want, time.Since(start))
				}
			})
		})
	}
}
