package runtime

import "internal/strconv"

// This file makes a testing/synctest bubble a function of the seed in GOREPLAY.
//
// The process has one P, which sysmon never takes away. A goroutine of the bubble therefore runs
// until it blocks or yields, and the state below needs no lock.
var replay struct {
	enabled bool

	// The program and the scheduler draw from separate generators.
	programRand   uint64
	schedulerRand uint64

	// runnable[:runnables] are the bubble's goroutines that wait for the P.
	runnable  [1 << 16]guintptr
	runnables uint64

	switches     uint64 // goroutines scheduled so far
	switchesAtGC uint64
	hash         uint64 // of the time and the number of runnable goroutines at each switch
}

// replayInit reads the environment. It runs before any goroutine.
func replayInit() {
	value := gogetenv("GOREPLAY")
	if value == "" {
		return
	}
	seed, err := strconv.ParseUint(value, 10, 64)
	if err != nil || gogetenv("GOMAXPROCS") != "1" || gogetenv("GOGC") != "off" {
		throw("GOREPLAY must be a number, and needs GOMAXPROCS=1 and GOGC=off")
	}
	replay.enabled = true
	replay.programRand = seed
	replay.schedulerRand = ^seed
}

// ReplaySchedule returns the number of goroutine switches in bubbles, and a hash of them.
func ReplaySchedule() (switches, hash uint64) { return replay.switches, replay.hash }

// replaying reports whether the caller's random numbers must come from the seed.
//
//go:nosplit
func replaying() bool { return replay.enabled && getg().bubble != nil }

// splitMix64 is the generator of Steele, Lea and Flood, "Fast splittable pseudorandom number
// generators".
//
//go:nosplit
func splitMix64(state *uint64) uint64 {
	*state += 0x9e3779b97f4a7c15
	z := *state
	z = (z ^ z>>30) * 0xbf58476d1ce4e5b9
	z = (z ^ z>>27) * 0x94d049bb133111eb
	return z ^ z>>31
}

// replayPut queues gp if it belongs to a bubble, and reports whether it did.
func replayPut(gp *g) bool {
	if !replay.enabled || gp.bubble == nil {
		return false
	}
	if replay.runnables == uint64(len(replay.runnable)) {
		throw("replay: too many runnable goroutines")
	}
	replay.runnable[replay.runnables].set(gp)
	replay.runnables++
	return true
}

// replayGet removes a random goroutine from the queue. It returns nil if the queue is empty.
func replayGet() *g {
	if replay.runnables == 0 {
		return nil
	}
	i := splitMix64(&replay.schedulerRand) % replay.runnables
	gp := replay.runnable[i].ptr()
	replay.runnables--
	replay.runnable[i] = replay.runnable[replay.runnables]

	replay.switches++
	state := replay.hash + uint64(gp.bubble.now) + replay.runnables
	replay.hash = splitMix64(&state)
	return gp
}

// replayCollect collects garbage if that is due. The bubble's root goroutine calls it between two
// instants of virtual time, while all others are blocked.
//
// A collection empties each sync.Pool, which the program can notice. It is therefore due after a
// number of switches. The size of the heap would also depend on goroutines outside the bubble.
func replayCollect() {
	const switchesPerGC = 100_000
	if replay.switches-replay.switchesAtGC < switchesPerGC {
		return
	}
	replay.switchesAtGC = replay.switches

	// GC yields a varying number of times, so the goroutine must not use the bubble's queue.
	gp := getg()
	bubble := gp.bubble
	gp.bubble = nil
	GC()
	gp.bubble = bubble
}
