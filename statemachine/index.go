package statemachine

import (
	"iter"
	"slices"

	"github.com/google/btree"
)

// indexDegree is the degree of the B-tree. A node has up to twice as many keys.
const indexDegree = 32

// keyIndex holds the keys in use in bytewise order. It is derived from Machine.keys, and is
// neither replicated nor stored.
//
// Every replica keeps the index up to date, whether or not anyone lists keys. Building it on demand
// would take seconds for a million keys, and a reader would wait that long again after every
// restart, snapshot and change of member.
//
// The zero value ignores changes. Load uses it until it has all keys.
type keyIndex struct {
	tree *btree.BTreeG[string]
}

// newKeyIndex returns an index of keys, which it sorts.
func newKeyIndex(keys []string) keyIndex {
	// Insertions in order follow the same path through the tree, which stays in the CPU cache.
	slices.Sort(keys)
	tree := btree.NewOrderedG[string](indexDegree)
	for _, key := range keys {
		tree.ReplaceOrInsert(key)
	}
	return keyIndex{tree}
}

func (x keyIndex) add(key string) {
	if x.tree != nil {
		x.tree.ReplaceOrInsert(key)
	}
}

func (x keyIndex) remove(key string) {
	if x.tree != nil {
		x.tree.Delete(key)
	}
}

// Keys iterates in bytewise order over the keys in use that are not less than from. The machine
// must not change during the iteration. Finding the first of n keys takes O(log n) time.
func (m *Machine) Keys(from string) iter.Seq[string] {
	return func(yield func(string) bool) {
		m.index.tree.AscendGreaterOrEqual(from, yield)
	}
}
