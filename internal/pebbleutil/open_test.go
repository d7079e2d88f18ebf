package pebbleutil

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

// quiet panics where pebble's own logger ends the process.
type quiet struct{}

func (quiet) Infof(string, ...any)              {}
func (quiet) Errorf(string, ...any)             {}
func (quiet) Fatalf(format string, args ...any) { panic(Fatal(format, args...)) }

func options(fs vfs.FS) *pebble.Options {
	opts := &pebble.Options{FS: fs, Logger: quiet{}}
	opts.Experimental.CompactionScheduler = pebble.NewConcurrencyLimitSchedulerWithNoPeriodicGrantingForTest()
	return opts
}

// formatted returns the options of a database in the format of the stores.
func formatted(fs vfs.FS) *pebble.Options {
	opts := options(fs)
	opts.FormatMajorVersion = pebble.FormatTableFormatV6
	return opts
}

// TestADirectoryThatIsOpenIsLocked: on disk and in memory, in this process and, by
// a second run of the test, in another one.
func TestADirectoryThatIsOpenIsLocked(t *testing.T) {
	const variable = "PEBBLEDB_TEST_LOCKED"
	if dir := os.Getenv(variable); dir != "" {
		_, err := Open(dir, options(vfs.Default))
		require.True(t, IsLocked(err), "%v", err)
		return
	}
	for name, fs := range map[string]vfs.FS{"OnDisk": vfs.Default, "InMemory": vfs.NewMem()} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			db, err := Open(dir, options(fs))
			require.NoError(t, err)
			_, err = Open(dir, options(fs))
			require.True(t, IsLocked(err), "%v", err)
			if fs == vfs.Default {
				other := exec.Command(os.Args[0], "-test.run=^TestADirectoryThatIsOpenIsLocked$")
				other.Env = append(os.Environ(), variable+"="+dir)
				said, err := other.CombinedOutput()
				require.NoError(t, err, "%s", said)
			}
			require.NoError(t, db.Close())
			db, err = Open(dir, options(fs))
			require.NoError(t, err)
			require.NoError(t, db.Close())
		})
	}
	require.False(t, IsLocked(nil))
	require.False(t, IsLocked(&os.PathError{Op: "open", Path: "LOCK", Err: syscall.EACCES}), "no right to open it")
}

// TestADiskThatFailsUnderOpenIsAnError fails every operation in turn, from there
// on. Some of these make pebble panic.
func TestADiskThatFailsUnderOpenIsAnError(t *testing.T) {
	failures := 0
	for n, reached := 1, true; reached; n++ {
		fault := pebbletest.NewFault(n, pebbletest.Ever)
		fault.Arm()
		db, err := Open("db", formatted(fault.On(vfs.NewMem())))
		fault.Disarm()
		reached = fault.Hit()
		if err == nil { // pebble does without its last operations
			require.NoError(t, db.Close())
			continue
		}
		failures++
		require.True(t, reached)
		require.ErrorIs(t, err, syscall.EIO)
		require.Nil(t, db)
	}
	require.Greater(t, failures, 10)
}

// Records that can't be read may be the end of a log or damage to the disk. Pebble
// tells the one from the other by what later records say was synced before them.
func TestDamageToALogIsNotItsEnd(t *testing.T) {
	disk := vfs.NewCrashableMem()
	db, err := Open("db", formatted(disk))
	require.NoError(t, err)
	for range 1000 {
		require.NoError(t, db.Set([]byte("key"), make([]byte, 100), pebble.Sync))
	}
	crash := disk.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, db.Close())

	logs, err := crash.List("db")
	require.NoError(t, err)
	logs = slices.DeleteFunc(logs, func(name string) bool { return !strings.HasSuffix(name, ".log") })
	require.Len(t, logs, 1)
	file, err := crash.OpenReadWrite("db/"+logs[0], vfs.WriteCategoryUnspecified)
	require.NoError(t, err)
	_, err = file.WriteAt([]byte("damage"), 5000)
	require.NoError(t, err)
	require.NoError(t, file.Close())
	_, err = Open("db", formatted(crash))
	require.True(t, pebble.IsCorruptionError(err), "%v", err)
}

// What a database of an earlier format has in its log is kept.
func TestADatabaseOfAnEarlierFormatIsBroughtToOurs(t *testing.T) {
	disk := vfs.NewCrashableMem()
	db, err := pebble.Open("db", options(disk))
	require.NoError(t, err)
	require.Less(t, db.FormatMajorVersion(), pebble.FormatWALSyncChunks)
	require.NoError(t, db.Set([]byte("key"), []byte("value"), pebble.Sync))
	crash := disk.CrashClone(vfs.CrashCloneCfg{})
	require.NoError(t, db.Close())

	db, err = Open("db", formatted(crash))
	require.NoError(t, err)
	value, closer, err := db.Get([]byte("key"))
	require.NoError(t, err)
	require.Equal(t, "value", string(value))
	require.NoError(t, closer.Close())
	require.NoError(t, db.Close())
}

func TestFatalKeepsTheCause(t *testing.T) {
	cause := errors.New("the cause")
	err := fmt.Errorf("store: %w", Fatal("%s failed: %v", "a sync", cause))
	require.EqualError(t, err, "store: a sync failed: the cause")
	require.ErrorIs(t, err, cause)
	require.NoError(t, errors.Unwrap(Fatal("no cause")))
}

// Another Open comes before each operation of one that makes the database. Whoever gets
// the directory keeps what it writes.
func TestTwoWhoMakeADatabaseLoseNothing(t *testing.T) {
	for name, end := range map[string]func(*pebble.DB) error{
		"AndOneIsClosed": func(db *pebble.DB) error { return db.Close() },
		"AndOneIsOpen":   func(*pebble.DB) error { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			others := 0
			for n, reached := int64(1), true; reached; n++ {
				disk := vfs.NewMem()
				var operations atomic.Int64
				var other *pebble.DB
				db, err := Open("dir/db", formatted(errorfs.Wrap(disk, errorfs.InjectorFunc(func(errorfs.Op) error {
					if operations.Add(1) != n {
						return nil
					}
					db, err := Open("dir/db", formatted(disk))
					if err != nil {
						assert.True(t, IsLocked(err), "%v", err)
						return nil
					}
					other = db
					others++
					assert.NoError(t, db.Set([]byte("key"), []byte("value"), pebble.Sync))
					assert.NoError(t, end(db))
					return nil
				}))))
				reached = operations.Load() >= n
				if err != nil {
					require.True(t, IsLocked(err), "%v", err)
					require.NoError(t, other.Close())
					db, err = Open("dir/db", formatted(disk))
					require.NoError(t, err)
				}
				if other != nil {
					_, closer, err := db.Get([]byte("key"))
					require.NoError(t, err, "operation %d", n)
					require.NoError(t, closer.Close())
				}
				require.NoError(t, db.Close())
			}
			require.Greater(t, others, 3, "nothing was tested")
		})
	}
}
