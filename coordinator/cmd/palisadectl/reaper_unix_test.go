//go:build unix

package main

import (
	"encoding/gob"
	"io"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestReadSignals_TimeLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reader, writer := io.Pipe()
		requests := gob.NewEncoder(writer)
		start := time.Now()
		signals := readSignals(gob.NewDecoder(reader), 10*time.Second)

		time.Sleep(9 * time.Second)
		require.NoError(t, requests.Encode(reaperRequest{TimeLimit: 5 * time.Second}))
		require.NoError(t, requests.Encode(reaperRequest{Signal: syscall.SIGHUP}))
		require.Equal(t, syscall.SIGHUP, <-signals)
		require.Equal(t, syscall.SIGKILL, <-signals)
		require.Equal(t, 14*time.Second, time.Since(start))

		writer.Close()
		require.Equal(t, syscall.SIGKILL, <-signals)
	})
}
