package protocoltest

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/fxamacker/cbor/v2"

	"github.com/palisade-go/palisade/coordinator/internal/catalog"
	"github.com/palisade-go/palisade/coordinator/internal/memberside/datadir"
	"github.com/palisade-go/palisade/coordinator/internal/protocol"
	"github.com/palisade-go/palisade/internal/netstream"
)

// This file sends the messages with which a node that is not a member could try to stop a
// cluster. It is for tests.

// StorePath returns the path of the current store in a data directory, or dir itself if it has
// none.
func StorePath(dir string) string {
	if stores, _ := datadir.Stores(dir); len(stores) > 0 {
		return stores[0]
	}
	return dir
}

// ReadState returns the identity of a data directory, which may be in use.
func ReadState(dir string) (s datadir.State, err error) {
	data, err := os.ReadFile(filepath.Join(StorePath(dir), "identity.json"))
	if err != nil {
		return s, err
	}
	return s, json.Unmarshal(data, &s)
}

// SupersedingCatalog returns the catalog of a cluster that claims to be recovered from c.
func SupersedingCatalog(c *catalog.Catalog) *catalog.Catalog {
	forged := *c
	forged.ID++
	forged.Generation++
	return &forged
}

// ReplacingCatalog returns a later version of c that admits none of its directories.
func ReplacingCatalog(c *catalog.Catalog) *catalog.Catalog {
	const lead = 1000 // no real version catches up during a test
	forged := *c
	forged.Version += lead
	forged.Members = slices.Clone(c.Members)
	for i := range forged.Members {
		forged.Members[i].Store = forgedStore
	}
	forged.Groups = slices.Clone(c.Groups)
	for i, g := range c.Groups {
		forged.Groups[i].Replicas = []catalog.Replica{{ID: g.Replicas[0].ID, Store: forgedStore, Voter: true}}
	}
	return &forged
}

var forgedStore = catalog.StoreID(strings.Repeat("f", 32))

// forgedReport has the keys of a request of package gossip.
type forgedReport struct {
	Start   datadir.Start    `cbor:"1,keyasint"`
	Report  catalog.Report   `cbor:"2,keyasint"`
	Catalog *catalog.Catalog `cbor:"3,keyasint"`
}

// SendCatalog sends a report with c to a member. It returns nil once the member has responded, and
// so has decoded it.
func SendCatalog(ctx context.Context, from *netstream.Endpoint, address string, c *catalog.Catalog) error {
	frame, err := cbor.Marshal(forgedReport{
		Start:   datadir.Start{Incarnation: 1},
		Report:  catalog.Report{Address: "forger:1", Store: forgedStore, Cluster: c.ID, Version: c.Version, Generation: c.Generation},
		Catalog: c,
	})
	if err != nil {
		return err
	}
	stream, _, err := from.Dial(ctx, address, protocol.ServiceReports, nil)
	if err != nil {
		return err
	}
	defer stream.Close()
	if err := stream.Send(frame); err != nil {
		return err
	}
	_, err = stream.Receive(netstream.MaxFrameBytes, nil)
	return err
}
