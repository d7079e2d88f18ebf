package raftnode

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/lni/dragonboat/v4/raftio"
	"github.com/lni/dragonboat/v4/raftpb"
	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/coordinator/internal/testing/protocoltest"
	"github.com/palisade-go/palisade/internal/testutil"
)

func frameLine[M SideMessage](t *testing.T, name string, message M) string {
	batch := SideBatch[M]{Deployment: 99, Messages: []M{message}}
	frame := EncodeSideBatch(batch)
	decoded, err := DecodeSideBatch[M](frame[1:])
	require.NoError(t, err)
	require.Equal(t, batch, decoded)
	return fmt.Sprintf("%s = %x\n", name, frame)
}

// Each field has its own value, so that an exchange of two keys changes the bytes. The literals
// have no field names, so that a new field does not compile until it is added here.
func TestGolden_SideMessages(t *testing.T) {
	route := Route{11, 12, 13}
	lines := []string{
		frameLine(t, "ping", PingMessage{21, 22, 23, true, 24, false, false, 25}),
		frameLine(t, "idle ping", PingMessage{Idle: true}),
		frameLine(t, "slow ping", PingMessage{Slow: true}),
		frameLine(t, "suspicion", SuspicionMessage{route, 21, 22, 23, 24, true}),
		frameLine(t, "commit", CommitMessage{route, 21, 22, 23}),
		frameLine(t, "heartbeat", HeartbeatMessage{route, 21, true}),
	}
	testutil.Golden(t, protocoltest.GoldenName("side-messages", protocol.Version), strings.Join(lines, ""))
}

// Dragonboat encodes these messages, so an upgrade of it could change the protocol.
func TestGolden_DragonboatMessages(t *testing.T) {
	entry := raftpb.Entry{Term: 1, Index: 2, Type: raftpb.EncodedEntry, Key: 3, ClientID: 4, SeriesID: 5, RespondedTo: 6, Cmd: []byte("c")}
	batch := raftpb.MessageBatch{DeploymentId: 99, SourceAddress: "s", BinVer: raftio.TransportBinVersion, Requests: []raftpb.Message{{
		Type: raftpb.Replicate, To: 11, From: 12, ShardID: 13, Term: 14, LogTerm: 15, LogIndex: 16, Commit: 17,
		Reject: true, Hint: 18, HintHigh: 19, Entries: []raftpb.Entry{entry},
	}}}
	chunk := raftpb.Chunk{
		ShardID: 11, ReplicaID: 12, From: 13, ChunkId: 14, ChunkSize: 15, ChunkCount: 16, Data: []byte("d"), Index: 17, Term: 18,
		Membership: raftpb.Membership{ConfigChangeId: 19, Addresses: map[uint64]string{20: "a"}, NonVotings: map[uint64]string{21: "n"}},
		Filepath:   "f", FileSize: 22, DeploymentId: 99, FileChunkId: 23, FileChunkCount: 24, BinVer: raftio.TransportBinVersion, OnDiskIndex: 25,
	}
	text := fmt.Sprintf("batch = %02x%x\nchunk = %x\n", byte(FrameRaft), raftpb.MustMarshal(&batch), raftpb.MustMarshal(&chunk))
	for _, number := range slices.Sorted(maps.Keys(raftpb.MessageType_name)) {
		text += fmt.Sprintf("type %d: %s\n", number, raftpb.MessageType_name[number])
	}
	testutil.Golden(t, protocoltest.GoldenName("dragonboat", protocol.Version), text)
}
