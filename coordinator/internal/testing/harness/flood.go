package harness

import (
	"context"
	"math"
	"time"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/wait"
	"github.com/palisade-go/palisade/coordinator/internal/wire"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
)

// FloodCancels sends batches with the given number of Cancel commands, which may be 0, to all
// groups of a member in turn, until ctx is done or the connection fails. It waits for no result and
// ignores flow control. The batches have no effect, and no policy forbids them.
func FloodCancels(ctx context.Context, from *netstream.Endpoint, address string, cancels, bytesPerSecond int) {
	secret := wire.NewSecret()
	stream, reply, err := from.Dial(ctx, address, protocol.ServiceRelay, wire.Encode(wire.Hello{Secret: secret}))
	if err != nil {
		return
	}
	defer stream.Close()
	stream.CloseOnDone(ctx)
	var welcome wire.Welcome
	if wire.Decode(reply, &welcome) != nil || welcome.Error != "" {
		return
	}
	batch := statemachine.Batch{Session: math.MaxUint32, Owner: secret.Owner()}
	for range cancels {
		batch.Commands = append(batch.Commands, statemachine.Cancel{Seq: math.MaxUint64})
	}
	for {
		batch.Number++
		data, _ := statemachine.AppendBatch(nil, batch) // it is within the limits
		group := statemachine.GroupID(1 + int(batch.Number)%welcome.Cluster.Groups)
		err := wire.Send(stream, wire.Request{Op: wire.OpPropose, Group: group, Batch: data})
		if err != nil || !wait.Sleep(ctx, time.Duration(len(data))*time.Second/time.Duration(bytesPerSecond)) {
			return
		}
	}
}
