package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/gofrs/flock"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

// A journal is the protected resource: the name of a file with one line of JSON for each write to a
// partition. The token in its last line is the fence. With a database, use package sqlfence.
type journal string

func journalOf(dir string, p int) journal {
	return journal(filepath.Join(dir, fmt.Sprint("journal-", p)))
}

// noItem marks an entry that only raises the fence.
const noItem = 0

type entry struct {
	Token  token.Token
	Worker string
	Item   int
	At     time.Time
}

// append adds an entry, or returns token.ErrStale if the journal has a higher token than lease.
func (j journal) append(lease *coordinator.Lease, worker string, item int) error {
	// The file lock makes the check and the write atomic across processes.
	lock := flock.New(string(j) + ".lock")
	if err := lock.Lock(); err != nil {
		return err
	}
	defer lock.Close()

	lines, err := j.lines()
	if err != nil {
		return err
	}
	var last entry
	if len(lines) > 0 {
		if err := json.Unmarshal(lines[len(lines)-1], &last); err != nil {
			return err
		}
	}
	write := token.Write{Resource: lease.Key(), Token: lease.Token()}
	if err := write.CheckFence(last.Token); err != nil {
		return err
	}

	file, err := os.OpenFile(string(j), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	err = json.NewEncoder(file).Encode(entry{Token: lease.Token(), Worker: worker, Item: item, At: time.Now()})
	return errors.Join(err, file.Close())
}

// read returns all entries.
func (j journal) read() ([]entry, error) {
	lines, err := j.lines()
	if err != nil {
		return nil, err
	}
	entries := make([]entry, len(lines))
	for i, line := range lines {
		if err := json.Unmarshal(line, &entries[i]); err != nil {
			return nil, err
		}
	}
	return entries, nil
}

// lines returns the complete lines. Another process may be in the middle of a write.
func (j journal) lines() ([][]byte, error) {
	data, err := os.ReadFile(string(j))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	lines := bytes.Split(data, []byte("\n"))
	return lines[:len(lines)-1], err
}
