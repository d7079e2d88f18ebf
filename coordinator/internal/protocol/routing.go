package protocol

import (
	"hash/fnv"
	"strings"

	"github.com/palisade-go/palisade/statemachine"
)

// This file maps keys to Raft groups.
//
// The mapping is part of the data format. Changing it would send a key to a
// group that does not know the key's lease or its last token.

// Slots is the number of hash slots that are divided among the groups.
const Slots = 4096

// GroupOf returns the group that owns key, from 1 to groups.
func GroupOf(key string, groups int) statemachine.GroupID {
	return statemachine.GroupID(int(slotOf(key))%groups + 1)
}

// GroupOfPrefix returns the group that owns all keys with the prefix, or false if they can be in
// any group. They are in one group if the prefix contains a whole hash tag.
func GroupOfPrefix(prefix string, groups int) (statemachine.GroupID, bool) {
	if tagOf(prefix) == prefix {
		return 0, false
	}
	return GroupOf(prefix, groups), true
}

// slotOf returns the 64-bit FNV-1a hash of the key's hash tag, XOR-folded to 32
// bits, modulo Slots.
func slotOf(key string) uint32 {
	h := fnv.New64a()
	h.Write([]byte(tagOf(key)))
	sum := h.Sum64()
	return uint32(sum^sum>>32) % Slots
}

// tagOf returns the bytes between the first "{" and the next "}", or the whole
// key if there are none. This is the hash tag rule of Redis Cluster.
func tagOf(key string) string {
	_, rest, _ := strings.Cut(key, "{")
	if tag, _, ok := strings.Cut(rest, "}"); ok && tag != "" {
		return tag
	}
	return key
}
