package syscallfault

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
)

// Survival says what is left of that which was not durable.
type Survival int

// What a loss of power leaves, and All, which is left by the end of a process.
const (
	Synced Survival = iota
	Prefix
	Scattered
	All
)

var survivalNames = [...]string{Synced: "what was synced", Prefix: "first parts", Scattered: "scattered parts", All: "all"}

// String tells what is left.
func (l Survival) String() string { return survivalNames[l] }

// Materialize writes into dir, which it makes, what is left at this moment. random is
// asked by First and Scattered only.
func (m *Image) Materialize(dir string, survival Survival, random *rand.Rand) error {
	return m.root.materialize(dir, survival, random)
}

func (i *inode) materialize(at string, survival Survival, random *rand.Rand) error {
	switch {
	case i.link != "":
		return os.Symlink(i.link, at)
	case !i.dir:
		return os.WriteFile(at, i.content(survival, random), 0o600)
	}
	if err := os.Mkdir(at, 0o700); err != nil {
		return err
	}
	names := i.names(survival, random)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if err := names[name].materialize(filepath.Join(at, name), survival, random); err != nil {
			return err
		}
	}
	return nil
}

func (i *inode) names(survival Survival, random *rand.Rand) map[string]*inode {
	if survival == All {
		return i.cachedNames
	}
	names := maps.Clone(i.durableNames)
	if survival == Synced {
		return names
	}
	for _, n := range i.pendingNames[:random.IntN(len(i.pendingNames)+1)] {
		n.apply(names)
	}
	return names
}

func (i *inode) content(survival Survival, random *rand.Rand) []byte {
	content := bytes.Clone(i.durable)
	switch survival {
	case All:
		return i.cached
	case Prefix:
		kept := i.pending[:random.IntN(len(i.pending)+1)]
		for n, c := range kept {
			if n == len(kept)-1 {
				c = c.torn(random)
			}
			content = c.apply(content)
		}
	case Scattered:
		for _, c := range i.pending {
			if random.IntN(2) == 0 {
				content = c.torn(random).apply(content)
			}
		}
	}
	return content
}

// torn cuts a write, half the times at a byte.
func (c change) torn(random *rand.Rand) change {
	if len(c.data) > 0 && random.IntN(2) == 0 {
		c.data = c.data[:random.IntN(len(c.data)+1)]
	}
	return c
}
