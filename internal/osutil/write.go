package osutil

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// WriteFile creates or replaces the file at path atomically and durably. It calls
// [ReplaceFile] with the temporary file path+".new", which it creates with perm
// (before umask), or truncates if a crash left it behind. Calls for the same path
// must not be concurrent.
func WriteFile(path string, data []byte, perm fs.FileMode) error {
	temp, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, perm)
	if err != nil {
		return err
	}
	return ReplaceFile(path, data, temp)
}

// ReplaceFile is like [WriteFile], for callers that choose the temporary file's name
// or mode themselves. The file temp must be empty, open for writing and in the same
// directory as path. ReplaceFile closes it, and either renames it to path or tries
// to remove it.
//
// At any time, and after a crash, path has either its old content or all of data.
// If ReplaceFile returns nil, data survives a power loss. After an error, path may
// have either content.
func ReplaceFile(path string, data []byte, temp *os.File) error {
	// Sync the data before the rename. Otherwise the file system could persist the
	// rename first, and a power loss would leave path empty or incomplete.
	_, err := temp.Write(data)
	if err == nil {
		err = Sync(temp)
	}
	err = errors.Join(err, temp.Close())
	if err == nil {
		err = Rename(temp.Name(), path)
	}
	if err != nil {
		_ = os.Remove(temp.Name())
		return err
	}
	// The rename changed only the directory. Until that is synced, a power loss can
	// bring back the old content.
	return SyncDir(filepath.Dir(path))
}
