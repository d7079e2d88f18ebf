package driver

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"time"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/member"
	"github.com/palisade-go/palisade/internal/netstream"
	"github.com/palisade-go/palisade/statemachine"
	"github.com/palisade-go/palisade/transport"
)

// This file imitates hostile clients. The library would read its responses, and leave a slow
// member, so they write the messages of the internal package wire themselves.

const (
	protocolVersion = 1

	opAttach  = 1
	opDetach  = 2
	opPropose = 3
	opQuery   = 4
	opPing    = 7
)

type wireRequest struct {
	Op    int       `cbor:"1,keyasint"`
	Group int       `cbor:"2,keyasint"`
	ID    int       `cbor:"3,keyasint,omitzero"`
	Query wireQuery `cbor:"4,keyasint,omitzero"`
	Batch []byte    `cbor:"5,keyasint,omitzero"`
}

type wireQuery struct {
	Key wireKeyQuery `cbor:"3,keyasint"`
}

type wireKeyQuery struct {
	Key       string `cbor:"1,keyasint"`
	Unchanged uint64 `cbor:"3,keyasint,omitzero"`
}

// A wireConn is a connection, and the owner that its batches must name.
type wireConn struct {
	*netstream.Stream
	owner statemachine.Owner
}

var errOverQuota = errors.New("the tenant has no connection left")

// sendRequests sends requests on a new connection, which lasts until the endpoint is closed.
func sendRequests(ctx context.Context, e *netstream.Endpoint, address string, requests []wireRequest) (*wireConn, error) {
	var hello struct {
		Secret [32]byte `cbor:"1,keyasint"`
	}
	var welcome struct {
		OverQuota bool `cbor:"4,keyasint"`
	}
	rand.Read(hello.Secret[:])
	data, _ := cbor.Marshal(hello) // every field can be encoded
	stream, reply, err := e.Dial(ctx, address, "relay", data)
	if err != nil {
		return nil, err
	}
	err = cbor.Unmarshal(reply, &welcome)
	if welcome.OverQuota {
		err = errOverQuota
	}
	for i := 0; i < len(requests) && err == nil; i++ {
		data, _ = cbor.Marshal(requests[i])
		err = stream.Send(data)
	}
	sum := sha256.Sum256(hello.Secret[:])
	return &wireConn{stream, statemachine.Owner(sum[:])}, err
}

// occupyConnection opens a connection that has sent a large frame, and has a session in every group
// and more than its part of the watches. It fails if the member has not understood the requests.
func occupyConnection(ctx context.Context, e *netstream.Endpoint, address string) error {
	const watches = 2 * member.DefaultMaxClientWatches / member.DefaultMaxClientConnections
	const pingID = watches + 1
	sum := sha256.Sum256([]byte{0})
	digestOfFreeKey := binary.BigEndian.Uint64(sum[:]) | 1

	requests := []wireRequest{{Op: opDetach, Group: 1, Batch: make([]byte, 160<<10)}}
	for group := 1; group <= member.DefaultGroups; group++ {
		requests = append(requests, wireRequest{Op: opAttach, Group: group}, wireRequest{Op: opPropose, Group: group})
	}
	for id := 1; id <= watches; id++ {
		key := rand.Text()
		key += strings.Repeat("k", statemachine.MaxKeyBytes-len(key))
		requests = append(requests, wireRequest{Op: opQuery, Group: 1, ID: id, Query: wireQuery{wireKeyQuery{key, digestOfFreeKey}}})
	}
	stream, err := sendRequests(ctx, e, address, append(requests, wireRequest{Op: opPing, Group: 1, ID: pingID}))
	for err == nil {
		var frame []byte
		frame, err = stream.Receive(netstream.MaxFrameBytes, nil)
		for len(frame) > 0 && err == nil {
			var response struct {
				ID        int  `cbor:"10,keyasint"`
				OverQuota bool `cbor:"14,keyasint"`
			}
			frame, err = cbor.UnmarshalFirst(frame, &response)
			switch {
			case response.ID == pingID:
				return nil
			case response.ID != 0 && !response.OverQuota:
				return fmt.Errorf("watch %d has ended", response.ID)
			}
		}
	}
	return err
}

// leaveUnread requests key on one connection after another until ctx ends, and reads no response.
func leaveUnread(ctx context.Context, e *netstream.Endpoint, address, key string) {
	const readsPerGroup = 3 // more than the kernel buffers
	var requests []wireRequest
	for i := range readsPerGroup * member.DefaultGroups {
		group := i%member.DefaultGroups + 1
		requests = append(requests, wireRequest{Op: opQuery, Group: group, ID: i + 1, Query: wireQuery{wireKeyQuery{Key: key}}})
	}
	for ctx.Err() == nil {
		_, _ = sendRequests(ctx, e, address, requests) // the member closes connections when its buffers are full
		time.Sleep(errorDelay)
	}
}

// startEmptyBatches opens connections that hold nothing, and sends empty batches on each until ctx
// ends. A batch counts as completed once it is sent.
func (s *floodService) startEmptyBatches(ctx context.Context, cfg FloodConfig, connections int) error {
	const interval = 100 * time.Millisecond // without it, this process would use up the processors
	id := transport.Identity{Cluster: clusterName, Client: floodName}
	e, err := netstream.New(ctx, netstream.Config{Identity: id, TLS: tlsFiles(cfg.Certs, id), Version: protocolVersion})
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { e.Close() })
	conns := make([]*wireConn, connections)
	for i := range conns {
		if conns[i], err = sendRequests(ctx, e, cfg.Addresses[i%len(cfg.Addresses)], nil); err != nil {
			return err
		}
	}
	s.started = time.Now()
	for _, conn := range conns {
		batch := statemachine.Batch{Session: math.MaxUint32, Owner: conn.owner}
		s.repeat(ctx, func() error {
			time.Sleep(interval)
			batch.Number++
			request := wireRequest{Op: opPropose, Group: 1 + int(batch.Number)%member.DefaultGroups}
			request.Batch, _ = statemachine.AppendBatch(nil, batch) // it is within the limits
			data, _ := cbor.Marshal(request)
			return conn.Send(data)
		})
	}
	return nil
}

// Occupy implements MultiTenant.
func (c *palisadeClientCluster) Occupy(ctx context.Context, i int, key string, running *sync.WaitGroup) (connections int, _ error) {
	// Each tenant takes half of the remaining connections, so these leave one in 128 for
	// leaveUnread.
	const occupiers = 7
	address := c.members.ports.Address(i)
	for tenant := 0; ; tenant++ {
		id := transport.Identity{Cluster: clusterName, Client: tenantName(tenant)}
		e, err := netstream.New(ctx, netstream.Config{Identity: id, TLS: tlsFiles(c.members.certs, id), Version: protocolVersion})
		if err != nil {
			return 0, err
		}
		running.Go(func() {
			<-ctx.Done()
			e.Close()
		})
		if tenant == occupiers {
			running.Go(func() { leaveUnread(ctx, e, address, key) })
			return connections, nil
		}
		for {
			err := occupyConnection(ctx, e, address)
			if errors.Is(err, errOverQuota) {
				break
			}
			if err != nil {
				return 0, err
			}
			connections++
		}
	}
}
