package main

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/gofrs/flock"

	"github.com/palisade-go/palisade/token"
)

// document is the protected resource. It stores the token of the last write next
// to the data, so that both change atomically.
type document struct {
	Token token.Token
	Text  string
}

// readDocument returns the file's document, or the zero document if it does not exist.
func readDocument(file string) (doc document, err error) {
	data, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return doc, nil
	}
	if err == nil {
		err = json.Unmarshal(data, &doc)
	}
	return doc, err
}

// writeDocument replaces the file, or returns token.ErrStale if the file has a
// higher token. To survive power loss, it would also need to sync the file and its
// directory.
func writeDocument(file string, doc document) error {
	// The file lock makes the check and the write atomic across processes.
	lock := flock.New(file + ".lock")
	if err := lock.Lock(); err != nil {
		return err
	}
	defer lock.Close()

	current, err := readDocument(file)
	if err != nil {
		return err
	}
	write := token.Write{Resource: filepath.Base(file), Token: doc.Token}
	if err := write.CheckFence(current.Token); err != nil {
		return err
	}
	data, err := json.Marshal(doc)
	if err != nil {
		return err
	}
	if err := os.WriteFile(file+".tmp", data, 0o600); err != nil {
		return err
	}
	return os.Rename(file+".tmp", file)
}
