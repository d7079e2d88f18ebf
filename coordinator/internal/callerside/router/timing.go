package router

import "time"

// timing holds the durations of failover. They scale with the election timeout, which is the
// operator's statement of how long a healthy member can take to respond.
type timing struct {
	// slowCall is how long a read may take before its member is checked.
	slowCall time.Duration
	// retryPause separates the attempts of a read, and the checks of one member.
	retryPause time.Duration

	// grace is how much later than another member the current one may pass a check and
	// still be kept. It is also the longest that a search checks only the current member,
	// not counting the round trips to that member.
	grace time.Duration
	// maxRoundTrip limits the estimate of those round trips. It comes from one handshake, and a
	// pause during that must not delay every later failover.
	maxRoundTrip time.Duration
	// startupGrace replaces grace when a member starts. Its own replica has to catch up
	// first, and would otherwise always lose to the others.
	startupGrace time.Duration
	// watchGrace replaces grace for the checks that are made only because a key is watched.
	// Nothing suggests a fault then, so a short delay is no reason to switch.
	watchGrace time.Duration
	// watchCheckInterval separates the checks that are made because a key is watched.
	watchCheckInterval time.Duration

	// changingWait and lowDiskWait are how long a search waits for a better member after one
	// of rankChanging or rankLowDisk has passed.
	changingWait time.Duration
	lowDiskWait  time.Duration
	// seedInterval is how often an unfinished search asks for the seeds to be dialed.
	seedInterval time.Duration

	// A route that works but does not use its preferred member tries to return to it, with
	// delays from minReturnDelay to maxReturnDelay. In each attempt, the preferred member may take
	// returnTimeout longer than the current one.
	minReturnDelay time.Duration
	maxReturnDelay time.Duration
	returnTimeout  time.Duration

	// minRedialDelay and maxRedialDelay bound the delay between the dials of one member.
	minRedialDelay time.Duration
	maxRedialDelay time.Duration
	// seedPause follows each round of dials to the seeds, once the cluster is known.
	seedPause time.Duration
	// standbyInterval separates the rounds of Router.keepStandbys.
	standbyInterval time.Duration
}

func newTiming(electionTimeout time.Duration) timing {
	return timing{
		slowCall:           electionTimeout,
		retryPause:         electionTimeout / 10,
		grace:              electionTimeout / 10,
		maxRoundTrip:       electionTimeout / 2,
		startupGrace:       2 * electionTimeout,
		watchGrace:         electionTimeout,
		watchCheckInterval: 2 * electionTimeout,
		changingWait:       electionTimeout / 10,
		lowDiskWait:        electionTimeout,
		seedInterval:       electionTimeout / 2,
		minReturnDelay:     electionTimeout / 10,
		maxReturnDelay:     8 * electionTimeout,
		returnTimeout:      electionTimeout / 2,
		minRedialDelay:     electionTimeout / 2,
		maxRedialDelay:     electionTimeout,
		standbyInterval:    20 * electionTimeout,
		seedPause:          electionTimeout,
	}
}
