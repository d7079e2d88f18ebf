package syscallfault

import (
	"fmt"
	"path"
	"strings"
	"syscall"
)

// Image is a directory as its process sees it, and as it is on the disk.
type Image struct {
	root  *inode
	open  map[int]*inode
	syncs int
}

// NewImage returns an empty directory whose own name is durable.
func NewImage() *Image { return &Image{root: newDir(), open: make(map[int]*inode)} }

// inode is a file, a directory or a symbolic link.
type inode struct {
	link string // what a symbolic link points to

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

// change is a write, or a new length if data is nil.
type change struct {
	offset int64
	data   []byte
}

// apply returns what the change makes of content.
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

// dirChange gives a name to an inode and takes one away, as one step.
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

// Syncs counts how often more became durable. Two moments with the same count
// leave the same after a loss of power, if nothing else survives.
func (m *Image) Syncs() int { return m.syncs }

// Apply makes a call of the journal take place.
func (m *Image) Apply(o Operation) error {
	if o.Errno != 0 {
		if o.Kind == Sync {
			m.open[o.FD].dropPending()
		}
		return nil
	}
	if err := m.apply(o); err != nil {
		return fmt.Errorf("%v: %w", o, err)
	}
	return nil
}

func (m *Image) apply(o Operation) error {
	switch o.Kind {
	case Open:
		return m.openFile(o)
	case Write:
		m.open[o.FD].write(change{o.Offset, append([]byte{}, o.Data...)})
	case Truncate:
		m.open[o.FD].write(change{o.Size, nil})
	case Sync:
		if m.open[o.FD].sync() {
			m.syncs++
		}
	case Mkdir:
		return m.addEntry(o.Path, newDir())
	case Symlink:
		return m.addEntry(o.Path, &inode{link: o.To})
	case Link:
		linked, err := m.find(o.Path)
		if err != nil {
			return err
		}
		return m.addEntry(o.To, linked)
	case Rename:
		return m.rename(o.Path, o.To)
	case Unlink:
		return m.changeDir(o.Path, dirChange{remove: path.Base(o.Path)})
	}
	return nil
}

func (m *Image) openFile(o Operation) error {
	file, err := m.find(o.Path)
	if err != nil && o.Flags&syscall.O_CREAT != 0 {
		file = &inode{}
		err = m.addEntry(o.Path, file)
	}
	if err != nil {
		return err
	}
	if o.Flags&syscall.O_TRUNC != 0 && len(file.cached) > 0 {
		file.write(change{0, nil})
	}
	m.open[o.FD] = file
	return nil
}

func (m *Image) rename(from, to string) error {
	if path.Dir(from) != path.Dir(to) {
		return fmt.Errorf("a rename across directories is not modelled")
	}
	moved, err := m.find(from)
	if err != nil {
		return err
	}
	return m.changeDir(from, dirChange{add: path.Base(to), inode: moved, remove: path.Base(from)})
}

func (m *Image) addEntry(at string, to *inode) error {
	return m.changeDir(at, dirChange{add: path.Base(at), inode: to})
}

// changeDir changes names in the directory that at lies in.
func (m *Image) changeDir(at string, n dirChange) error {
	dir, err := m.find(path.Dir(at))
	if err != nil {
		return err
	}
	n.apply(dir.cachedNames)
	dir.pendingNames = append(dir.pendingNames, n)
	return nil
}

// find returns what the process sees at a path; "." is the directory itself.
func (m *Image) find(at string) (*inode, error) {
	found := m.root
	if at == "." {
		return found, nil
	}
	for _, part := range strings.Split(at, "/") {
		if found = found.cachedNames[part]; found == nil {
			return nil, fmt.Errorf("%s: %w", at, syscall.ENOENT)
		}
	}
	return found, nil
}

func (i *inode) write(c change) {
	i.cached = c.apply(i.cached)
	i.pending = append(i.pending, c)
}

// sync makes durable what is pending, and reports whether there was anything.
func (i *inode) sync() bool {
	if len(i.pending)+len(i.pendingNames) == 0 {
		return false
	}
	for _, c := range i.pending {
		i.durable = c.apply(i.durable)
	}
	for _, n := range i.pendingNames {
		n.apply(i.durableNames)
	}
	i.dropPending()
	return true
}

// dropPending is what a failed sync does with what was pending.
func (i *inode) dropPending() { i.pending, i.pendingNames = nil, nil }
