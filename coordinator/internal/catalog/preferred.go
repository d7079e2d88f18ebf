package catalog

import (
	"slices"
	"strconv"
	"strings"
)

// This file keeps the votes on the pods that a StatefulSet keeps longest. A StatefulSet numbers its
// pods from 0, and both restarts and removes them from the highest number down. If all pods were
// equally good members:
//
//  1. Pods 0 to 2 vote, and pods 3 to 5 are spares. In a rollout, each member hands over.
//  2. The StatefulSet is scaled to zero for the night, and to three in the morning.
//  3. The data is on the volumes of pods 3 to 5, so there is no quorum.
//
// Choosing the successor with the lowest number would not help. Zones come first, and on three
// machines the only spare in the zone of pod 0 is pod 3. So the first Size pods are preferred:
//
//   - They are chosen before other spares that are as good; see addCandidate.
//   - They keep their votes through a restart; see keepsVote.
//   - They get their votes back after a repair; see improveMembers.
//
// A bad release then also reaches the voters last.
//
// The preference must not take votes from stable processes and give them to ones that crash:
//
//  1. Pods 0 and 1 crash every few minutes. Pods 3 and 4 replace them.
//  2. Pods 0 and 1 restart, and get their votes back.
//  3. One crashes before the other has been replaced again, and the quorum is lost.
//
// The same happens if those pods get their votes back because they are alone in their zones. So any
// spare replaces a working member only after stableUptime, and a preferred one is not chosen before
// a spare whose Report.Uptime is higher.

// isPreferred reports whether m seems to be among the first Size pods of a StatefulSet: its storage
// is persistent, and its name ends with a hyphen and a number below Size.
func (c *Catalog) isPreferred(m Member) bool {
	hyphen := strings.LastIndexByte(m.Name, '-')
	if m.Ephemeral || hyphen < 0 {
		return false
	}
	ordinal, err := strconv.Atoi(m.Name[hyphen+1:])
	return err == nil && ordinal < c.Size
}

// preferredFirst compares two members or spares.
func (c *Catalog) preferredFirst(a, b Member) int {
	return falseFirst(!c.isPreferred(a), !c.isPreferred(b))
}

// isExpectedBack reports whether m is preferred, and pod 0 of its StatefulSet is a member. People
// also name machines app-1, app-2 and so on, and stop them for good. Those should hand over as
// usual. If m is a pod after all, it gets its vote back.
func (c *Catalog) isExpectedBack(m Member) bool {
	first := strings.TrimRight(m.Name, "0123456789") + "0"
	return c.isPreferred(m) && slices.ContainsFunc(c.Members, func(other Member) bool { return other.Name == first })
}

// keepsVote reports whether m, which is stopping, exits without a handover even if there is a
// spare. If it does not return, it is exchanged like any member that is unreachable.
//
// Only one voter of a group may do so. Two pods that are evicted together would otherwise take the
// quorum with them. So would two machines that merely have such names, and are stopped for good.
func (c *Catalog) keepsVote(m Member, reports Reports) bool {
	_, hasUnreliablePeer := c.findUnreliablePeer(m.ID, reports)
	return c.isExpectedBack(m) && m.isCandidate() && !m.Unwanted && !hasUnreliablePeer
}
