package syscallfault

import (
	"bytes"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
)

// Image models a directory tree, both in the page cache and on disk.
type Image struct {
	root *inode
	open map[int]*inode
}

// NewImage returns the image of an empty, durable directory.
func NewImage() *Image { return &Image{root: newDir(), open: make(map[int]*inode)} }

// inode is a file, a directory or a symbolic link.
type inode struct {
	link string // target of a symbolic link

	durable []byte
	cached  []byte
	pending []change

	dir          bool
	durableNames map[string]*inode
	cachedNames  map[string]*inode
	pendingNames []dirChange
}

func newDir() *inode {
	return &inode{dir: true, durableNames: make(map[string]*inode), cachedNames: make(map[string]*inode)}
}

// change is a write, or a truncation to offset if data is nil.
type change struct {
	offset int64
	data   []byte
}

func (c change) apply(content []byte) []byte {
	end := c.offset + int64(len(c.data))
	if c.data == nil {
		return resized(content, c.offset)
	}
	if end > int64(len(content)) {
		content = resized(content, end)
	}
	copy(content[c.offset:], c.data)
	return content
}

func resized(content []byte, size int64) []byte {
	if size <= int64(len(content)) {
		return content[:size:size]
	}
	return append(content, make([]byte, size-int64(len(content)))...)
}

// dirChange atomically adds a directory entry, removes one, or both.
type dirChange struct {
	add    string
	inode  *inode
	remove string
}

func (n dirChange) apply(names map[string]*inode) {
	if n.remove != "" {
		delete(names, n.remove)
	}
	if n.add != "" {
		names[n.add] = n.inode
	}
}

// Persists reports whether o, the next operation of the journal, makes a change durable.
//
// A test should simulate a power loss just before each such operation. Just after it, the file
// has no unsynced write, so a log that syncs every record would never be left with a torn one.
func (img *Image) Persists(o Operation) bool {
	if o.Kind != Sync || o.Errno != 0 {
		return false
	}
	file := img.open[o.FD]
	return len(file.pending)+len(file.pendingNames) > 0
}

// Apply applies the next operation of a journal.
func (img *Image) Apply(o Operation) error {
	if o.Errno != 0 {
		if o.Kind == Sync {
			img.open[o.FD].dropPending()
		}
		return nil
	}
	if err := img.apply(o); err != nil {
		return fmt.Errorf("%v: %w", o, err)
	}
	return nil
}

func (img *Image) apply(o Operation) error {
	switch o.Kind {
	case Open:
		return img.openFile(o)
	case Write:
		img.open[o.FD].write(change{o.Offset, append([]byte{}, o.Data...)})
	case Truncate:
		img.open[o.FD].write(change{o.Size, nil})
	case Sync:
		img.open[o.FD].sync()
	case Mkdir:
		return img.addEntry(o.Path, newDir())
	case Symlink:
		return img.addEntry(o.Path, &inode{link: o.To})
	case Link:
		linked, err := img.find(o.Path)
		if err != nil {
			return err
		}
		return img.addEntry(o.To, linked)
	case Rename:
		return img.rename(o.Path, o.To)
	case Unlink:
		return img.changeDir(o.Path, dirChange{remove: path.Base(o.Path)})
	}
	return nil
}

func (img *Image) openFile(o Operation) error {
	file, err := img.find(o.Path)
	if err != nil && o.Flags&syscall.O_CREAT != 0 {
		file = &inode{}
		err = img.addEntry(o.Path, file)
	}
	if err != nil {
		return err
	}
	if o.Flags&syscall.O_TRUNC != 0 && len(file.cached) > 0 {
		file.write(change{0, nil})
	}
	img.open[o.FD] = file
	return nil
}

func (img *Image) rename(from, to string) error {
	if path.Dir(from) != path.Dir(to) {
		return fmt.Errorf("rename across directories is not supported")
	}
	moved, err := img.find(from)
	if err != nil {
		return err
	}
	return img.changeDir(from, dirChange{add: path.Base(to), inode: moved, remove: path.Base(from)})
}

func (img *Image) addEntry(at string, to *inode) error {
	return img.changeDir(at, dirChange{add: path.Base(at), inode: to})
}

// changeDir applies n to the parent directory of a path.
func (img *Image) changeDir(at string, n dirChange) error {
	dir, err := img.find(path.Dir(at))
	if err != nil {
		return err
	}
	n.apply(dir.cachedNames)
	dir.pendingNames = append(dir.pendingNames, n)
	return nil
}

// find looks up a path in the cached state. The root is ".".
func (img *Image) find(at string) (*inode, error) {
	found := img.root
	if at == "." {
		return found, nil
	}
	for part := range strings.SplitSeq(at, "/") {
		found = found.cachedNames[part]
		if found == nil {
			return nil, fmt.Errorf("%s: %w", at, syscall.ENOENT)
		}
	}
	return found, nil
}

func (i *inode) write(c change) {
	i.cached = c.apply(i.cached)
	i.pending = append(i.pending, c)
}

// sync makes the pending changes durable.
func (i *inode) sync() {
	for _, c := range i.pending {
		i.durable = c.apply(i.durable)
	}
	for _, n := range i.pendingNames {
		n.apply(i.durableNames)
	}
	i.dropPending()
}

func (i *inode) dropPending() { i.pending, i.pendingNames = nil, nil }

// Survival selects which unsynced changes survive a failure.
type Survival int

const (
	// Synced keeps only durable changes.
	Synced Survival = iota
	// Prefix keeps a random prefix of the changes to each file and directory. The
	// last write may be torn.
	Prefix
	// Scattered keeps a random subset of each file's changes, with torn writes and
	// zero-filled gaps. Directories keep a prefix, because journaling file systems
	// preserve the order of their changes.
	Scattered
	// Torn is like Prefix, but keeps all changes to a file before the last one.
	Torn
	// All keeps every change, as when only the process crashes.
	All
)

var survivalNames = [...]string{Synced: "synced", Prefix: "prefix", Scattered: "scattered", Torn: "torn", All: "all"}

// String returns the lowercase name of the constant.
func (s Survival) String() string { return survivalNames[s] }

// Materialize creates dir and writes the surviving files into it. For Synced and
// All, random may be nil.
func (img *Image) Materialize(dir string, survival Survival, random *rand.Rand) error {
	return img.root.materialize(dir, survival, random)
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
	case Prefix, Torn:
		kept := i.pending
		if survival == Prefix {
			kept = kept[:random.IntN(len(kept)+1)]
		}
		for n, c := range kept {
			if n == len(kept)-1 {
				c = c.torn(len(content), random)
			}
			content = c.apply(content)
		}
	case Scattered:
		for _, c := range i.pending {
			if random.IntN(2) == 0 {
				content = c.torn(len(content), random).apply(content)
			}
		}
	}
	return content
}

// garbage is what a disk held before a write that did not complete.
const garbage = 0xa5

// torn interrupts a write at a random byte, with probability 1/2. The rest is then missing. If the
// write extends a file of the given size, the new size may also have reached the disk before the
// data, which leaves zeros or garbage.
func (c change) torn(size int, random *rand.Rand) change {
	if len(c.data) == 0 || random.IntN(2) == 0 {
		return c
	}
	kept := random.IntN(len(c.data) + 1)
	var tail []byte
	if int(c.offset)+kept >= size {
		fillers := [][]byte{nil, {0}, {garbage}}
		tail = bytes.Repeat(fillers[random.IntN(len(fillers))], len(c.data)-kept)
	}
	c.data = append(c.data[:kept:kept], tail...)
	return c
}
