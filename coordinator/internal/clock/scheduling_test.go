package clock

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestSchedulingMonitor_FollowsLoad(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const election = time.Second
		var delay atomic.Int64
		m := NewSchedulingMonitor(func() { time.Sleep(time.Duration(delay.Load())) })
		use := func(d time.Duration) {
			for range d / sampleInterval {
				m.Delay()
				time.Sleep(sampleInterval)
			}
		}

		use(time.Second)
		delay.Store(int64(time.Second))
		require.Equal(t, election, m.ElectionTimeout(election), "idle")
		time.Sleep(400 * time.Millisecond)
		require.Equal(t, 2*time.Second, m.ElectionTimeout(election), "during the first measurement")
		use(time.Minute)
		require.Equal(t, 5*time.Second, m.ElectionTimeout(election), "starved")

		delay.Store(0)
		use(2 * time.Second)
		require.Equal(t, election, m.ElectionTimeout(election), "idle again")
		m.SetPeerDelay(time.Second)
		require.Equal(t, 5*time.Second, m.ElectionTimeout(election), "starved peers")
		require.Less(t, m.Delay(), election/delaysPerCommit, "their delay is not passed on")
		time.Sleep(3 * sampleLifetime)
		require.Equal(t, election, m.ElectionTimeout(election), "silent peers")
	})
}

func TestSchedulingMonitor_ForgetsPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		resume := make(chan struct{})
		m := NewSchedulingMonitor(func() { <-resume })
		m.Delay()
		time.Sleep(time.Hour)
		require.Equal(t, MaxSchedulingDelay, m.Delay())
		close(resume)
		time.Sleep(2 * sampleLifetime)
		require.Zero(t, m.Delay())
	})
}

func TestSchedulingMonitor_FallsGradually(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delay atomic.Int64
		m := NewSchedulingMonitor(func() { time.Sleep(time.Duration(delay.Load())) })
		delay.Store(int64(time.Hour))
		m.Delay()
		time.Sleep(time.Hour + time.Second)
		delay.Store(0)
		require.Equal(t, MaxSchedulingDelay, m.Delay())
		for range 2 { // the first of these calls must not start another measurement
			synctest.Wait()
			require.Equal(t, MaxSchedulingDelay*3/4, m.Delay())
		}
	})
}

func TestSchedulingMonitor_PeerDelayLastsUntilNextResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := NewSchedulingMonitor(func() {})
		m.SetPeerDelay(time.Hour)
		time.Sleep(CommitTime(MaxSchedulingDelay))
		require.Equal(t, MaxSchedulingDelay, m.PeerDelay())
	})
}
