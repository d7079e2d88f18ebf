package statemachine

import (
	"time"

	"github.com/palisade-go/palisade/token"
)

// Bootstrap is what all replicas of a group know before its first entry.
type Bootstrap struct {
	Group   GroupID
	Epoch   uint64 // top bits of the tokens; see token.New
	Members []NodeID
}

// Session is what a group knows of a node. The zero value (Incarnation 0)
// belongs to a member that has not announced itself yet.
type Session struct {
	Node        NodeID
	Directory   DirectoryID
	Incarnation Incarnation
	LastBatch   BatchNumber // last batch applied
	MaxVersion  Version
	Closed      bool
	WallTime    int64 // of the last batch; for display only
}

// Lease is a granted request.
type Lease struct {
	ID      LeaseID
	Claims  []Claim
	Token   token.Token
	TTL     time.Duration
	MaxHold time.Duration
	// LastBatch is the last batch of the owner's presence at the grant; zero when
	// the owner was an incarnation that is gone.
	LastBatch BatchNumber
	Ticket    uint64 // order of arrival in the group; oldest is lowest
	Since     int64  // see Holder.Since
	RequestID string
	Metadata  string
}

// Waiter is a request in line.
type Waiter struct {
	ID        LeaseID
	Claims    []Claim
	TTL       time.Duration
	MaxHold   time.Duration
	Ticket    uint64
	Since     int64 // wall clock of the batch that asked; for display only
	RequestID string
	Metadata  string
}

// KeyView is what a group knows of one key. A key that is free has none.
type KeyView struct {
	Key     string
	Holder  *Lease   // nil: reserved by the first waiter, not held
	Waiters []Waiter // in the order of service
}

// Meta is what a group knows of itself.
type Meta struct {
	Applied Index
	Epoch   uint64
	Counter uint64 // of the last token issued; from version 2 on it is Place
	Version Version
	Ticket  uint64 // of the last request that arrived
}

// Record is one entry of the machine's image on disk. A nil Value deletes.
type Record struct{ Key, Value []byte }
