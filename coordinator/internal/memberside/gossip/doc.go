// Package gossip keeps a node in contact with the other members. Its [Gate] has three tasks.
//
// # Reports
//
// A node has a stream to every member. It exchanges a catalog.Report with the peer
// when either side changes, on demand, and periodically. The side with the newer
// catalog passes it on, and catalog.Catalog.Trusts decides whether it is used.
// Any node with a member's certificate can take part.
//
// A spare has streams to the members, but they only check that they can dial it. See exchange.go
// for the side that asks, and serve.go for the side that responds.
//
// # Discovery
//
// A node finds its cluster, and leaves one that is lost, by asking its seeds; see discovery.go.
//
// # Raft streams
//
// Every Raft frame passes the Gate; see raft.go. Package admission decides whose frames are
// accepted, and admit.go records its decisions.
package gossip
