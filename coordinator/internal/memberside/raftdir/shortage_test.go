package raftdir

import (
	"log/slog"
	"os"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/testutil"
)

func TestMain(m *testing.M) {
	testutil.PrepareBubbles()
	m.Run()
}

// failingWriter writes one byte at a time, and reports err for the rest.
type failingWriter struct {
	data []byte
	err  error
}

func (w *failingWriter) Write(p []byte) (int, error) {
	if w.data = append(w.data, p[0]); len(p) > 1 {
		return 1, &os.PathError{Op: "write", Err: w.err}
	}
	return 1, nil
}

func TestShortageWaiter_Write(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := NewShortageWaiter(slog.New(slog.DiscardHandler))
		check := func(cause, wantErr error, want string) {
			t.Helper()
			to := &failingWriter{err: cause}
			n, err := w.Write(to, []byte("abc"))
			require.ErrorIs(t, err, wantErr)
			require.Equal(t, want, string(to.data))
			require.Len(t, want, n)
		}
		check(syscall.ENOSPC, syscall.ENOSPC, "a")
		w.Enable()
		check(syscall.ENOSPC, nil, "abc")
		check(syscall.EIO, syscall.EIO, "a")
	})
}
