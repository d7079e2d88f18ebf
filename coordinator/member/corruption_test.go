package member_test

import (
	"bytes"
	"context"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/internal/hooks"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/host"
	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/pebbleutil"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/token"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

// damages returns the new content of a file, or nil to delete it.
var damages = map[string]func(data []byte) []byte{
	"delete":           func([]byte) []byte { return nil },
	"empty":            func([]byte) []byte { return []byte{} },
	"truncate to half": func(data []byte) []byte { return data[:used(data)/2] },
	"truncate by one":  func(data []byte) []byte { return data[:max(used(data)-1, 0)] },
	"overwrite start":  func(data []byte) []byte { return overwrite(data, 0) },
	"overwrite middle": func(data []byte) []byte { return overwrite(data, used(data)/2) },
	"overwrite end":    func(data []byte) []byte { return overwrite(data, max(used(data)-overwriteBytes, 0)) },
}

const overwriteBytes = 16

// used returns the length of data without its padding.
func used(data []byte) int { return len(bytes.TrimRight(data, "\x00")) }

func overwrite(data []byte, offset int) []byte {
	data = bytes.Clone(data)
	for i := offset; i < min(offset+overwriteBytes, len(data)); i++ {
		data[i] ^= 0x55
	}
	return data
}

// readFiles returns the regular files under dir by their relative paths, except for lock files.
func readFiles(t *testing.T, dir string) map[string][]byte {
	files := map[string][]byte{}
	require.NoError(t, fs.WalkDir(os.DirFS(dir), ".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.Type().IsRegular() && entry.Name() != "LOCK" && entry.Name() != "palisade.lock" {
			files[path], err = os.ReadFile(filepath.Join(dir, path))
		}
		return err
	}))
	return files
}

func openSoleMember(dir string) (*coordinator.Coordinator, error) {
	env := hooks.Env{SnapshotEntries: 16, FileSystems: host.FileSystems{Log: pebbleutil.NoSyncFS}}
	return member.Open(hooks.With(context.Background(), env), member.Config{Dir: dir, Size: 1, Groups: 2})
}

// A sole member must refuse a damaged directory without changing it, unless it has lost nothing.
func TestOpen_DamagedFiles(t *testing.T) {
	testutil.Integration(t)
	const key = "key"
	var last token.Token
	images := map[string]map[string][]byte{}
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		for range 3 { // each start turns the write-ahead log into a table
			c, err := openSoleMember(dir)
			require.NoError(t, err)
			for range 50 {
				last = acquireAndRelease(t, c, key)
			}
			synctest.Sleep(time.Second)
			images["crashed"] = readFiles(t, dir)
			require.NoError(t, c.Close())
			images["closed"] = readFiles(t, dir)
		}
	})

	for stop, image := range images {
		for path, data := range image {
			for name, damage := range damages {
				t.Run(strings.Join([]string{stop, path, name}, " "), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						dir := t.TempDir()
						for other, content := range image {
							if other == path {
								content = damage(data)
							}
							file := filepath.Join(dir, other)
							require.NoError(t, os.MkdirAll(filepath.Dir(file), 0o700))
							if content != nil {
								require.NoError(t, os.WriteFile(file, content, 0o600))
							}
						}
						before := readFiles(t, dir)
						c, err := openSoleMember(dir)
						if err != nil {
							require.ErrorIs(t, err, member.ErrDirectoryCorrupt)
							require.True(t, maps.EqualFunc(before, readFiles(t, dir), bytes.Equal), "Open changed the files: %v", err)
							t.Log("refused")
							return
						}
						defer c.Close()
						// Tokens would also rise after a loss, so look at the log's length.
						require.NoError(t, c.WaitAvailable(t.Context()))
						var applied uint64
						for _, g := range c.Status().Groups {
							applied = max(applied, g.AppliedIndex)
						}
						require.GreaterOrEqual(t, applied, uint64(2*3*50))
						require.Greater(t, acquireAndRelease(t, c, key), last)
					})
				})
			}
		}
	}
}

func acquireAndRelease(t *testing.T, c *coordinator.Coordinator, key string) token.Token {
	lease, err := c.Acquire(t.Context(), key)
	require.NoError(t, err)
	require.NoError(t, lease.Release(t.Context()))
	return lease.Token()
}
