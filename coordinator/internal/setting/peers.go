package setting

import (
	"errors"
	"strconv"
	"strings"
)

// NodeID parses a node ID other than 0.
func (e *Env) NodeID() uint64 { return parse(e, NodeID, "a number from 1", parseNodeID) }

func parseNodeID(text string) (uint64, error) {
	id, err := strconv.ParseUint(strings.TrimSpace(text), 10, 64)
	if err != nil || id == 0 {
		return 0, errors.New("invalid node ID")
	}
	return id, nil
}

// Peers parses a list of id=host:port. It does not check the addresses.
func (e *Env) Peers() map[uint64]string {
	entries := e.List(Peers)
	if len(entries) == 0 && e.IsSet(Peers) {
		e.Rejectf(Peers, "%v is %.64q: must be a list of id=host:port", Peers, e.String(Peers))
	}
	peers := map[uint64]string{}
	for _, entry := range entries {
		idText, address, found := strings.Cut(entry, "=")
		id, err := parseNodeID(idText)
		if !found || err != nil {
			e.Rejectf(Peers, "%v has the entry %.64q: must be id=host:port with an ID from 1, such as 1=10.0.0.1:7400", Peers, entry)
			continue
		}
		if _, repeated := peers[id]; repeated {
			e.Rejectf(Peers, "%v lists node %d twice: give each member its own ID", Peers, id)
		}
		peers[id] = strings.TrimSpace(address)
	}
	return peers
}
