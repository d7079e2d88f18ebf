package history

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// NewJournal returns a Recorder that writes records to w instead of keeping them
// in memory. Use it for long runs and for processes that may be killed. Client
// names start with prefix, which should identify the process. Read the journal
// with [ReadJournal], and check [Recorder.Err] for write errors.
//
// Each acquire, revocation or write is journaled before it starts, so one that a crash
// interrupts has an Unknown outcome. So does the End of a lease held at the
// crash. This requires an unbuffered w, such as an *os.File. Writes to w are
// serialized.
func NewJournal(w io.Writer, prefix string) *Recorder {
	r := NewRecorder()
	r.prefix, r.journal = prefix, &journal{w: w}
	return r
}

// Err returns the first error from writing the journal, or nil. The Recorder
// writes nothing after an error.
func (r *Recorder) Err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.journal == nil {
		return nil
	}
	return r.journal.err
}

// ReadJournal returns a journal's records in the order in which they first
// appear. It ignores an incomplete last line. It returns [ErrInvalid] for any
// other malformed line, and passes on read errors.
func ReadJournal(from io.Reader) ([]Record, error) {
	var records []Record
	at := map[uint64]int{}
	lines := bufio.NewReader(from)
	for {
		text, err := lines.ReadBytes('\n')
		if errors.Is(err, io.EOF) {
			return records, nil
		}
		if err != nil {
			return nil, err
		}
		var l line
		if err := json.Unmarshal(text, &l); err != nil {
			return nil, fmt.Errorf("%w: journal line %q: %w", ErrInvalid, text, err)
		}
		for _, e := range l {
			if i, known := at[e.Number]; known {
				records[i] = e.Record
				continue
			}
			at[e.Number] = len(records)
			records = append(records, e.Record)
		}
	}
}

// line is a group of entries that is written atomically.
type line []entry

// entry is the latest known state of an operation. A later entry with the same
// Number replaces it.
type entry struct {
	Number uint64 `json:"number"`
	Record Record `json:"record"`
}

// journal is guarded by Recorder.mu.
type journal struct {
	w          io.Writer
	lastNumber uint64
	err        error
}

// next returns the number of a new operation.
func (j *journal) next() uint64 {
	j.lastNumber++
	return j.lastNumber
}

func (j *journal) put(l line) {
	if j.err != nil {
		return
	}
	text, err := json.Marshal(l)
	if err == nil {
		_, err = j.w.Write(append(text, '\n'))
	}
	if err != nil {
		j.err = fmt.Errorf("history: write journal: %w", err)
	}
}
