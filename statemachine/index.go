package statemachine

import (
	"iter"
	"math"
	"reflect"

	"github.com/google/btree"
)

// indexDegree is the degree of the B-tree. A node has up to twice as many keys.
const indexDegree = 32

// keyIndex holds the keys in use in bytewise order. It is derived from Machine.keys, and is
// neither replicated nor stored.
//
// Updating a B-tree slows down every acquire and release of a free key, and most processes
// never list keys. The index therefore does not exist until the first call to IndexKeys.
// From then on, Apply adds and removes keys, while IndexKeys copies those that were in use before.
type keyIndex struct {
	tree *btree.BTreeG[string] // nil until the first call to IndexKeys
	// uncopied is the position of IndexKeys in the map of keys, or nil once the index is
	// complete. Unlike iter.Pull, a MapIter has no goroutine that would have to be stopped
	// when the machine is discarded.
	uncopied *reflect.MapIter
}

func (x *keyIndex) add(key string) {
	if x.tree != nil {
		x.tree.ReplaceOrInsert(key)
	}
}

func (x *keyIndex) remove(key string) {
	if x.tree != nil {
		x.tree.Delete(key)
	}
}

// IndexKeys adds up to n keys to the index that [Machine.Keys] needs, and reports whether the
// index is complete. A complete index stays complete. Apply may run between two calls, so a
// caller can index many keys without delaying it for long.
//
// IndexKeys changes nothing but an incomplete index. It may run concurrently with other reads,
// but not with itself, nor with Keys before the index is complete.
func (m *Machine) IndexKeys(n int) (complete bool) {
	x := &m.index
	if x.tree == nil {
		x.tree = btree.NewOrderedG[string](indexDegree)
		x.uncopied = reflect.ValueOf(m.keys.entries).MapRange()
	}
	for ; n > 0 && x.uncopied != nil; n-- {
		if !x.uncopied.Next() {
			x.uncopied = nil
			break
		}
		// If the table has shrunk since the first call, the iterator continues over the old
		// map. That map has every key that has stayed in use, but also keys that were freed later.
		key := x.uncopied.Key().String()
		if _, inUse := m.keys.get(key); inUse {
			x.add(key)
		}
	}
	return x.uncopied == nil
}

// Keys iterates in bytewise order over the keys in use that are not less than from. The machine
// must not change during the iteration.
//
// Finding the first of n keys takes O(log n) time if [Machine.IndexKeys] has completed the
// index. Otherwise Keys completes it, which takes O(n log n) time.
func (m *Machine) Keys(from string) iter.Seq[string] {
	return func(yield func(string) bool) {
		m.IndexKeys(math.MaxInt)
		m.index.tree.AscendGreaterOrEqual(from, yield)
	}
}
