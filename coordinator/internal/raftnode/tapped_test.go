package raftnode

import (
	"bytes"
	"context"

	"github.com/lni/dragonboat/v4/raftpb"

	"github.com/palisade-go/palisade/transport"
)

// tap is shown each message before it is sent. If it returns true, what the message came
// in is not sent, but by send.
type tap func(m raftpb.Message, send func()) (detained bool)

// tappedNetwork is a network whose links have a tap.
type tappedNetwork struct {
	transport.Network
	tap tap
}

func (n tappedNetwork) Dial(ctx context.Context, from, to string, kind transport.Kind) (transport.Conn, error) {
	link, err := n.Network.Dial(ctx, from, to, kind)
	if err != nil || kind != transport.KindRaft {
		return link, err
	}
	return tappedLink{link, n.tap}, nil
}

type tappedLink struct {
	transport.Conn
	tap tap
}

func (l tappedLink) Send(frame []byte) error {
	var batch raftpb.MessageBatch
	if err := batch.Unmarshal(frame); err != nil {
		return err
	}
	kept := bytes.Clone(frame)
	for _, m := range batch.Requests {
		if l.tap(m, func() { _ = l.Conn.Send(kept) }) {
			return nil
		}
	}
	return l.Conn.Send(frame)
}
