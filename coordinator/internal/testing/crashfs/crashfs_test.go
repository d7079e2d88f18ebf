package crashfs

import (
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

// childEnv makes the test binary call runChild instead of running tests.
const childEnv = "CRASHFS_TEST_CHILD"

func TestMain(m *testing.M) {
	if dir := os.Getenv(childEnv); dir != "" {
		runChild(dir)
	}
	os.Exit(m.Run())
}

// runChild creates, writes and syncs a file on each file system, and crashes at
// one of these six operations. Adding 10 to the operation number sets LogOnly.
func runChild(dir string) {
	at, err := strconv.Atoi(os.Getenv(childEnv + "_AT"))
	if err != nil {
		os.Exit(1)
	}
	var d Disk
	const logOnly = 10
	d.Arm(Crash{At: at % logOnly, LogOnly: at > logOnly, Part: 2, Tail: Garbage})
	log, err := d.PebbleFS().Create(filepath.Join(dir, "1.log"), vfs.WriteCategoryUnspecified)
	if err == nil {
		_, err = log.Write([]byte("abc"))
	}
	if err == nil {
		err = log.SyncData()
	}
	if err != nil {
		os.Exit(1)
	}
	snapshot, err := d.DragonboatFS().Create(filepath.Join(dir, "2.gbsnap"))
	if err == nil {
		_, err = snapshot.Write([]byte("abc"))
	}
	if err == nil {
		err = snapshot.Sync()
	}
	if err != nil {
		os.Exit(1)
	}
	os.Exit(0)
}

func TestDisk_CrashesAtOperation(t *testing.T) {
	torn := "ab\xa5"
	for name, c := range map[string]struct {
		at            int
		log, snapshot any // nil if the file does not exist
	}{
		"create log":      {at: 1},
		"write log":       {at: 2, log: torn},
		"sync log":        {at: 3, log: "abc"},
		"create snapshot": {at: 4, log: "abc"},
		"write snapshot":  {at: 5, log: "abc", snapshot: torn},
		"sync snapshot":   {at: 6, log: "abc", snapshot: "abc"},
		"log only":        {at: 11, log: torn},
		"no crash":        {at: 7, log: "abc", snapshot: "abc"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			cmd := exec.Command(os.Args[0])
			cmd.Env = append(os.Environ(), childEnv+"="+dir, childEnv+"_AT="+strconv.Itoa(c.at))
			err := cmd.Run()
			if c.at == 7 {
				require.NoError(t, err)
			} else {
				status := cmd.ProcessState.Sys().(syscall.WaitStatus)
				require.True(t, status.Signaled() && status.Signal() == syscall.SIGKILL, "%v", err)
			}
			require.Equal(t, c.log, content(t, filepath.Join(dir, "1.log")))
			require.Equal(t, c.snapshot, content(t, filepath.Join(dir, "2.gbsnap")))
		})
	}
}

// content returns a file's content, or nil if it does not exist.
func content(t *testing.T, path string) any {
	data, err := os.ReadFile(path)
	if os.IsNotExist(err) {
		return nil
	}
	require.NoError(t, err)
	return string(data)
}

func TestCrash_TornWrite(t *testing.T) {
	p := []byte("abcdef")
	require.Empty(t, Crash{}.torn(p))
	require.Equal(t, []byte("abc"), Crash{Part: 3}.torn(p))
	require.Equal(t, p, Crash{Part: 6}.torn(p))
	require.Equal(t, []byte("a"), Crash{Part: 8}.torn(p), "Part wraps around")
	require.Equal(t, []byte("abcd\x00\x00"), Crash{Part: 4, Tail: Zeros}.torn(p))
	require.Equal(t, []byte("ab\xa5\x5a\x01\xa5"), Crash{Part: 2, Tail: Garbage}.torn(p))
	require.Equal(t, []byte("abcdef"), p, "input was modified")
}
