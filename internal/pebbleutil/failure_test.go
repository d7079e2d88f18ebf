package pebbleutil

import (
	"bytes"
	"io"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/pebbletest"
)

func TestHealth_KeepsFirstFailure(t *testing.T) {
	h := NewHealth("store", "/dir", errTestCorrupt, nil)
	require.NoError(t, h.Err())
	require.EqualError(t, h.Fail(io.ErrShortWrite), "store /dir failed: short write")
	require.ErrorIs(t, h.Fail(io.EOF), io.ErrShortWrite)
	<-h.Done()
}

func TestLogger_Levels(t *testing.T) {
	var out bytes.Buffer
	h := NewHealth("store", "/dir", errTestCorrupt, slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelDebug})))
	logger := Logger{health: h}
	logger.Infof("flushed %d", 1)
	require.Empty(t, out.String())
	logger.Errorf("bad table %d", 2)
	require.Contains(t, out.String(), `level=ERROR msg="bad table 2" dir=/dir`)

}

func TestLogger_FatalFailsStore(t *testing.T) {
	if !pebbletest.InSubprocess(t) { // Fatalf blocks forever
		return
	}
	h := NewHealth("store", "/dir", errTestCorrupt, nil)
	go Logger{health: h}.Fatalf("MANIFEST %d: %s", 3, io.ErrShortWrite)
	<-h.Done()
	require.EqualError(t, h.Err(), "store /dir failed: MANIFEST 3: short write")
}
