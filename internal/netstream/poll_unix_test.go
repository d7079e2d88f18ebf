//go:build unix

package netstream_test

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/internal/memnet"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/internal/testutil"
	"github.com/palisade-go/palisade/internal/tlstest"
)

// connectOverTCP returns both ends of a stream.
func connectOverTCP(t *testing.T) (dialed, accepted *netstream.Stream) {
	n := &testNetwork{Network: memnet.New(1), t: t, ca: tlstest.NewCA(t)}
	address := testutil.ReserveAddrs(t, 1)[0]
	streams := make(chan *netstream.Stream, 1)
	n.listenerAt(address, listenerID, func(r *netstream.Request) {
		stream, err := r.Accept(nil)
		assert.NoError(t, err)
		streams <- stream
		<-t.Context().Done()
	}, usingTCP)
	dialed = n.dialer(usingTCP).mustDial(t, address)
	return dialed, <-streams
}

func TestStream_PollWhile(t *testing.T) {
	for name, test := range map[string]struct {
		act     func(dialed, accepted *netstream.Stream)
		wantErr error
	}{
		"frame":        {func(dialed, _ *netstream.Stream) { _ = dialed.Send([]byte("x")) }, nil},
		"remote close": {func(dialed, _ *netstream.Stream) { dialed.Close() }, io.EOF},
		"local close":  {func(_, accepted *netstream.Stream) { accepted.Close() }, netstream.ErrClosed},
	} {
		t.Run(name, func(t *testing.T) {
			dialed, accepted := connectOverTCP(t)
			const quietPolls = 20
			polls := 0
			accepted.PollWhile(func() bool {
				polls++
				if polls == quietPolls {
					test.act(dialed, accepted)
				}
				return true
			})
			reads := accepted.Reads()
			_, err := accepted.Receive(1, nil)
			require.ErrorIs(t, err, test.wantErr)
			require.Less(t, accepted.Reads()-reads, uint64(quietPolls/2), "a poll is not a read")
		})
	}
}

func TestStream_PollingEndsWithLoad(t *testing.T) {
	dialed, accepted := connectOverTCP(t)
	const quietTime = 50 * time.Millisecond // in which a reader would poll dozens of times
	polls := 0
	accepted.PollWhile(func() bool {
		polls++
		return false
	})
	time.AfterFunc(quietTime, func() { _ = dialed.Send([]byte("x")) })
	reads := accepted.Reads()
	_, err := accepted.Receive(1, nil)
	require.NoError(t, err)
	require.EqualValues(t, accepted.Reads()-reads, polls, "each read asks once, and then blocks")
}
