//go:build unix

package objectfence_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/objectfence"
)

// delayedStore calls beforeGet before each Get.
type delayedStore struct {
	objectfence.Store
	beforeGet func()
}

func (s *delayedStore) Get(ctx context.Context, name objectfence.Name) (objectfence.Object, error) {
	s.beforeGet()
	return s.Store.Get(ctx, name)
}

func dumpOf(day token.IdempotencyKey) token.Write {
	return token.Write{Resource: "dump", Token: 5, IdempotencyKey: day}
}

// withMondaysDump calls test with a guard that has stored one dump, which test must not replace.
// It returns only once the goroutines of putOutput have ended, so a leak fails the test.
func withMondaysDump(t *testing.T, test func(*testing.T, *objectfence.Guard, *delayedStore)) {
	synctest.Test(t, func(t *testing.T) {
		store := &delayedStore{Store: newTestStore(), beforeGet: func() {}}
		guard, err := objectfence.New(objectfence.Config{Store: store})
		require.NoError(t, err)
		require.NoError(t, putOutput(t.Context(), guard, dumpOf("monday"), "echo", "whole"))

		test(t, guard, store)

		content, err := guard.Current(t.Context(), "dump")
		require.NoError(t, err)
		require.Equal(t, "whole\n", string(content.Body))
	})
}

// hangingCommand returns the arguments of a shell whose child writes a part, and then hangs until
// the test ends. The child survives a kill of the shell, and keeps the output open. awaitPart
// blocks until the part has been written.
func hangingCommand(t *testing.T) (args []string, awaitPart func()) {
	const script = `(echo part; echo >"$0"; while [ -e "$0" ]; do sleep 0.01; done) & wait`
	fifo := filepath.Join(t.TempDir(), "fifo")
	require.NoError(t, syscall.Mkfifo(fifo, 0o600))
	return []string{"-c", script, fifo}, func() {
		_, err := os.ReadFile(fifo)
		assert.NoError(t, err)
	}
}

func TestPutOutput_CommandDies(t *testing.T) {
	withMondaysDump(t, func(t *testing.T, guard *objectfence.Guard, _ *delayedStore) {
		err := putOutput(t.Context(), guard, dumpOf("tuesday"), "sh", "-c", "echo part; kill -KILL $$")
		require.ErrorAs(t, err, new(*exec.ExitError))
	})
}

func TestPutOutput_CommandHangs(t *testing.T) {
	withMondaysDump(t, func(t *testing.T, guard *objectfence.Guard, _ *delayedStore) {
		args, awaitPart := hangingCommand(t)
		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			awaitPart()
			cancel()
		}()
		require.ErrorIs(t, putOutput(ctx, guard, dumpOf("tuesday"), "sh", args...), context.Canceled)
	})
}

// A replay reads nothing, so the goroutine that copies the command's output is blocked.
func TestPutOutput_Replay(t *testing.T) {
	withMondaysDump(t, func(t *testing.T, guard *objectfence.Guard, store *delayedStore) {
		args, awaitPart := hangingCommand(t)
		store.beforeGet = sync.OnceFunc(awaitPart)
		require.NoError(t, putOutput(t.Context(), guard, dumpOf("monday"), "sh", args...))
	})
}
