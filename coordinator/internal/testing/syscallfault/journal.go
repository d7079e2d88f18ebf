package syscallfault

import (
	"errors"
	"fmt"
	"io"
	"syscall"

	"github.com/vmihailenco/msgpack/v5"
)

// Operation is a journal record: a system call or a note.
type Operation struct {
	Kind Kind
	// Path is relative to the traced directory, with symbolic links resolved in all
	// but its last element. For a call on a descriptor, it is the path at the time
	// the file was opened.
	Path string
	// To is the new path of a Rename or Link, the target of a Symlink, or the text
	// of a Note.
	To     string
	FD     int // the descriptor that the call used or returned
	Flags  int // for Open
	Offset int64
	Data   []byte // for Write
	Size   int64  // for Truncate
	// Errno is the error that the call returned, or zero on success.
	Errno syscall.Errno
}

// String formats the operation for test output.
func (o Operation) String() string {
	text := fmt.Sprintf("%v %s", o.Kind, o.Path)
	switch o.Kind {
	case Note:
		return fmt.Sprintf("note %q", o.To)
	case Write:
		text += fmt.Sprintf(" at %d, %d bytes", o.Offset, len(o.Data))
	case Rename, Link, Symlink:
		text += " to " + o.To
	}
	if o.Errno != 0 {
		text += ", failed: " + o.Errno.Error()
	}
	return text
}

// Kind is the type of an Operation.
type Kind int

// Operation kinds. Read and List are journaled only when a Fault fails them.
const (
	Open Kind = iota + 1
	Write
	Truncate
	Allocate
	Sync
	Mkdir
	Link
	Symlink
	Rename
	Unlink
	Read
	List
	Note
)

var kindNames = [...]string{Open: "open", Write: "write", Truncate: "truncate", Allocate: "allocate", Sync: "sync",
	Mkdir: "mkdir", Link: "link", Symlink: "symlink", Rename: "rename", Unlink: "unlink", Read: "read", List: "list", Note: "note"}

// String returns the kind's name.
func (k Kind) String() string { return kindNames[k] }

// ReadJournal reads a Tracer's journal. It ignores a truncated last record, which
// a crash can leave behind.
func ReadJournal(r io.Reader) (journal []Operation, err error) {
	for decoder := msgpack.NewDecoder(r); ; {
		o, err := decode(decoder)
		switch {
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return journal, nil
		case err != nil:
			return nil, fmt.Errorf("read journal record %d: %w", len(journal), err)
		}
		journal = append(journal, o)
	}
}

func (o Operation) encode(e *msgpack.Encoder) error {
	var failed error
	for _, n := range []int64{int64(o.Kind), int64(o.FD), int64(o.Flags), o.Offset, o.Size, int64(o.Errno)} {
		failed = errors.Join(failed, e.EncodeInt(n))
	}
	return errors.Join(failed, e.EncodeString(o.Path), e.EncodeString(o.To), e.EncodeBytes(o.Data))
}

func decode(d *msgpack.Decoder) (o Operation, err error) {
	var numbers [6]int64
	for i := range numbers {
		if numbers[i], err = d.DecodeInt64(); err != nil {
			return o, err
		}
	}
	o = Operation{
		Kind: Kind(numbers[0]), FD: int(numbers[1]), Flags: int(numbers[2]),
		Offset: numbers[3], Size: numbers[4], Errno: syscall.Errno(numbers[5]),
	}
	if o.Path, err = d.DecodeString(); err != nil {
		return o, err
	}
	if o.To, err = d.DecodeString(); err != nil {
		return o, err
	}
	o.Data, err = d.DecodeBytes()
	return o, err
}
