package protocol

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	ms    = time.Millisecond
	never = time.Duration(1<<63 - 1)
)

// request describes a request and the behavior of the peer. Times count from the request's start.
type request struct {
	roundTrip time.Duration
	response  time.Duration // when the response arrives
	answer    time.Duration // how long a ping takes
	cancel    time.Duration // if set, when the caller gives up
	trickle   bool          // part of a large message arrives before every step
	// If pauseFor is set, the first step that is due after pauseAt is late by that much.
	pauseAt, pauseFor time.Duration
}

type outcome struct {
	pings       int
	silentAfter time.Duration // 0 if the peer was not found silent
}

// peer runs a Detector on a clock of its own.
type peer struct {
	*SilenceDetector
	now time.Time
}

func newPeer() *peer {
	d := NewSilenceDetector(time.Second)
	d.limit.min = 150 * ms
	d.limit.halfLife = time.Minute
	return &peer{SilenceDetector: d, now: time.Unix(1, 0)}
}

// run steps the Detector until no step is due.
func (p *peer) run(r request) (o outcome) {
	start := p.now
	answerAt := never
	responded := false
	heard := true // the end of the previous request
	paused := false
	for {
		elapsed := p.now.Sub(start)
		// After a pause, the step runs before the goroutine that reads the connection.
		if elapsed >= answerAt && !paused {
			p.Answered(p.now, r.answer, r.roundTrip)
			answerAt = never
			heard = true
		}
		if elapsed >= r.response && !responded && !paused {
			responded = true
			heard = true
		}
		canceled := r.cancel > 0 && elapsed >= r.cancel
		a := p.Step(p.now, SilenceInput{Waiting: !responded && !canceled, Heard: heard || r.trickle, RoundTrip: r.roundTrip})
		heard = false
		switch {
		case a.Ping:
			o.pings++
			if r.answer != never {
				answerAt = elapsed + r.answer
			}
		case a.Silent:
			o.silentAfter = elapsed
		}
		if a.Next == 0 {
			return o
		}
		p.now = p.now.Add(a.Next)
		paused = r.pauseFor > 0 && elapsed+a.Next > r.pauseAt
		if paused {
			p.now = p.now.Add(r.pauseFor)
			r.pauseFor = 0
		}
	}
}

var frozen = request{response: never, answer: never}

func TestSilenceDetector(t *testing.T) {
	for name, test := range map[string]struct {
		request request
		want    outcome
	}{
		"prompt response":         {request{response: 5 * ms}, outcome{}},
		"prompt distant response": {request{roundTrip: 300 * ms, response: 305 * ms}, outcome{}},
		"frozen":                  {frozen, outcome{pings: 1, silentAfter: 160 * ms}},
		"frozen and distant": {
			request{roundTrip: 100 * ms, response: never, answer: never},
			outcome{pings: 1, silentAfter: 460 * ms},
		},
		"caller gives up": {
			request{response: never, answer: never, cancel: 50 * ms},
			outcome{pings: 1, silentAfter: 160 * ms},
		},
		"slow disk":     {request{response: time.Second, answer: ms}, outcome{pings: 6}},
		"CPU quota":     {request{response: 110 * ms, answer: 100 * ms}, outcome{pings: 1}},
		"large message": {request{response: time.Second, answer: never, trickle: true}, outcome{}},
		"own pause": {
			request{response: 20 * ms, answer: 10 * ms, pauseAt: 10 * ms, pauseFor: time.Second},
			outcome{pings: 1},
		},
		"own pause, and frozen": {
			request{response: never, answer: never, pauseAt: 100 * ms, pauseFor: 50 * ms},
			outcome{pings: 1, silentAfter: 310 * ms},
		},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPeer()
			require.Equal(t, test.want, p.run(test.request))
			require.Equal(t, test.want.silentAfter > 0, p.Silent())
		})
	}
}

func TestSilenceDetector_SilentUntilHeard(t *testing.T) {
	p := newPeer()
	p.run(frozen)
	require.Zero(t, p.Step(p.now.Add(time.Hour), SilenceInput{Waiting: true}))
	require.True(t, p.Silent())
	p.Step(p.now.Add(time.Hour), SilenceInput{Heard: true})
	require.False(t, p.Silent())
}

func TestSilenceDetector_BacksOffAfterFalseAlarm(t *testing.T) {
	for name, test := range map[string]struct{ answer, age, limit time.Duration }{
		"prompt answer":   {answer: 40 * ms, limit: 150 * ms},
		"late answer":     {answer: 100 * ms, limit: 300 * ms},
		"false alarm":     {answer: 200 * ms, limit: 600 * ms},
		"long freeze":     {answer: time.Hour, limit: time.Second},
		"one half-life":   {answer: 200 * ms, age: time.Minute, limit: 300 * ms},
		"many half-lives": {answer: time.Hour, age: 3 * time.Minute, limit: 150 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			p := newPeer()
			p.Answered(p.now, test.answer, 0)
			p.Answered(p.now, ms, 0) // one prompt answer does not end the backoff
			p.now = p.now.Add(test.age)
			require.InDelta(t, p.minPause+test.limit, p.run(frozen).silentAfter, float64(ms))
		})
	}
}

func TestSilenceDetector_PauseFollowsResponseTime(t *testing.T) {
	const requests = 100
	p := newPeer()
	pings := 0
	for range requests {
		pings += p.run(request{response: 300 * ms, answer: ms}).pings
	}
	require.Less(t, pings, 2*requests) // a fixed pause would send 30 for each

	for range 6 {
		p.run(request{response: ms})
	}
	require.Equal(t, 160*ms, p.run(frozen).silentAfter)
}

func TestSilenceLimit_DoesNotShrinkWithElectionTimeout(t *testing.T) {
	require.Equal(t, NewSilenceDetector(time.Second), NewSilenceDetector(100*ms))
	require.Equal(t, NewPeerSilence(time.Second).limit, NewPeerSilence(100*ms).limit)
	require.Equal(t, 900*ms, NewPeerSilence(5*time.Second).limit.min)
}

// Data arrives twice, gap apart. The first check is 50 ms after that.
func TestPeerSilence(t *testing.T) {
	for name, test := range map[string]struct{ gap, late, roundTrip, silentAfter time.Duration }{
		"prompt":      {gap: 70 * ms, silentAfter: 180 * ms},
		"distant":     {gap: 70 * ms, roundTrip: 100 * ms, silentAfter: 380 * ms},
		"false alarm": {gap: 200 * ms, silentAfter: 390 * ms},
		"outage":      {gap: 2 * time.Second, silentAfter: 180 * ms},
		"own pause":   {gap: 70 * ms, late: 30 * ms, silentAfter: 230 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			p := NewPeerSilence(time.Second)
			heard := time.Unix(10, 0)
			p.Heard(heard.Add(-test.gap))
			p.Heard(heard)
			deadline, becameSilent := p.Check(heard.Add(50*ms), test.late, test.roundTrip)
			require.False(t, becameSilent)
			require.Equal(t, test.silentAfter, deadline.Sub(heard))
			_, becameSilent = p.Check(deadline, 0, test.roundTrip)
			require.True(t, becameSilent)
			p.Check(deadline.Add(ms), 0, test.roundTrip)
			require.Equal(t, deadline, p.SilentSince())
		})
	}
}

func TestPeerSilence_EarlierDataKeepsRestart(t *testing.T) {
	const pause = 500 * ms
	p := NewPeerSilence(time.Second)
	arrived := time.Unix(10, 0)
	resumed := arrived.Add(pause)
	want, _ := p.Check(resumed, pause, 0)
	p.Heard(arrived)
	deadline, becameSilent := p.Check(resumed.Add(ms), 0, 0)
	require.False(t, becameSilent)
	require.Equal(t, want, deadline)
}

func TestPeerSilence_SchedulingDelayEndsSilence(t *testing.T) {
	p := NewPeerSilence(time.Second)
	heard := time.Unix(10, 0)
	p.Heard(heard)
	now := heard.Add(200 * ms)
	_, becameSilent := p.Check(now, 0, 0)
	require.True(t, becameSilent)
	p.SetSchedulingDelay(now, 100*ms)
	deadline, _ := p.Check(now, 0, 0)
	require.Zero(t, p.SilentSince())
	require.Equal(t, 300*ms, deadline.Sub(heard))
}

func TestPeerSilence_DistantIsNeverSilent(t *testing.T) {
	p := NewPeerSilence(time.Second)
	heard := time.Unix(10, 0)
	p.Heard(heard)
	_, becameSilent := p.Check(heard.Add(time.Minute), 0, 330*ms)
	require.False(t, becameSilent)
}

func TestPingInterval(t *testing.T) {
	require.Equal(t, 70*ms, PingInterval(100*ms))
	require.Equal(t, 140*ms, PingInterval(2*time.Second))
}
