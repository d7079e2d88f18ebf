package member_test

import (
	"archive/zip"
	"bytes"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/token"
)

var recordDatadir = flag.String("record-datadir", "", "record a golden data directory for this new `version`")

const goldenTTL = 30 * time.Second

// A golden directory is that of a sole member which crashed while it held leases. Its state is
// partly in snapshots and partly in the Raft log. The text file beside it describes that state.
func TestGolden_DataDirectories(t *testing.T) {
	if *recordDatadir != "" {
		synctest.Test(t, func(t *testing.T) { recordDirectory(t, "testdata/golden/datadir-"+*recordDatadir) })
	}
	archives, err := filepath.Glob("testdata/golden/datadir-*.zip")
	require.NoError(t, err)
	require.NotEmpty(t, archives)
	for _, archive := range archives {
		t.Run(filepath.Base(archive), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { checkDirectory(t, strings.TrimSuffix(archive, ".zip")) })
		})
	}
}

func checkDirectory(t *testing.T, name string) {
	archive, err := zip.OpenReader(name + ".zip")
	require.NoError(t, err)
	defer archive.Close()
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, archive))
	want, err := os.ReadFile(name + ".txt")
	require.NoError(t, err)

	c, err := openSoleMember(dir)
	require.NoError(t, err)
	defer c.Close()
	require.NoError(t, c.WaitAvailable(t.Context()))
	got, highest := describeState(t, c)
	require.Equal(t, string(want), got)

	// Virtual time starts again at the same instant as in the recording, so it is not a later clock
	// that makes these tokens higher.
	for key, old := range highest {
		inSameGroup := "{" + key + "}/new"
		require.Greater(t, acquireAndRelease(t, c, inSameGroup), old, key)
	}

	// The old leases keep their keys locked until they expire.
	time.Sleep(goldenTTL / 2)
	got, _ = describeState(t, c)
	require.Equal(t, string(want), got)
	time.Sleep(3 * goldenTTL) // the waiter gets the key, and expires too
	for key, old := range highest {
		require.Greater(t, acquireAndRelease(t, c, key), old, key)
	}
}

// describeState returns the locks as text, and the highest token of each key. Later
// versions must produce the same text, so it names each field that it prints.
func describeState(t *testing.T, c *coordinator.Coordinator) (string, map[string]token.Token) {
	var text strings.Builder
	highest := map[string]token.Token{}
	for info, err := range c.List(t.Context(), "") {
		require.NoError(t, err)
		fmt.Fprintf(&text, "key %q group=%d ttl=%v\n", info.Key, info.Group, info.TTL)
		describe := func(role string, r coordinator.Request) {
			fmt.Fprintf(&text, "\t%s token=%v node=%d mode=%d permits=%d/%d request=%q metadata=%q\n",
				role, r.Token, r.Node, r.Access.Mode, r.Access.Permits, r.Access.Capacity, r.RequestID, r.Metadata)
			highest[info.Key] = max(highest[info.Key], r.Token)
		}
		for _, holder := range info.Holders {
			describe("holder", holder.Request)
		}
		for _, holder := range info.Delayed {
			describe("delayed", holder.Request)
		}
		for _, waiter := range info.Waiters {
			describe("waiter", waiter)
		}
	}
	return text.String(), highest
}

func recordDirectory(t *testing.T, name string) {
	require.NoFileExists(t, name+".zip", "a recorded directory must never change")
	dir := t.TempDir()
	c, err := openSoleMember(dir)
	require.NoError(t, err)
	defer c.Close()
	acquire := func(key string, opts ...coordinator.AcquireOption) *coordinator.Lease {
		lease, err := c.Acquire(t.Context(), key, append(opts, coordinator.WithTTL(goldenTTL))...)
		require.NoError(t, err)
		return lease
	}

	acquire("exclusive", coordinator.WithMetadata("report"), coordinator.WithRequestID("request-1"))
	acquire("shared", coordinator.WithShared())
	acquire("shared", coordinator.WithShared())
	_, err = c.AcquireAll(t.Context(), []string{"alice", "bob", "carol"}, coordinator.WithTTL(goldenTTL))
	require.NoError(t, err)
	for i := range 40 { // enough for a snapshot of each group
		acquireAndRelease(t, c, fmt.Sprint("released-", i))
	}
	time.Sleep(time.Second)

	acquire("semaphore", coordinator.WithPermits(2, 5))
	require.NoError(t, acquire("minimum-hold", coordinator.WithMinHold(goldenTTL)).Release(t.Context()))
	_, err = acquire("detached").Detach(t.Context(), goldenTTL)
	require.NoError(t, err)
	go c.Acquire(t.Context(), "exclusive", coordinator.WithTTL(goldenTTL)) // waits until Close
	time.Sleep(100 * time.Millisecond)
	text, _ := describeState(t, c)
	synctest.Wait()

	var data bytes.Buffer
	archive := zip.NewWriter(&data)
	files := readFiles(t, dir)
	for _, path := range slices.Sorted(maps.Keys(files)) {
		w, err := archive.Create(path)
		require.NoError(t, err)
		_, err = w.Write(files[path])
		require.NoError(t, err)
	}
	require.NoError(t, archive.Close())
	require.NoError(t, os.WriteFile(name+".zip", data.Bytes(), 0o644))
	require.NoError(t, os.WriteFile(name+".txt", []byte(text), 0o644))
}
