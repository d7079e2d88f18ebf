package testcluster

import (
	"log/slog"
	"testing"

	"github.com/palisade-go/palisade/coordinator/member"
)

// Options is what a locktest.Option changes. It is declared here so that package harness can offer
// options that are not public.
type Options struct {
	TCP       bool
	Seed      int64
	Logger    *slog.Logger
	Configure []func(node int, cfg *member.Config)

	// Prepare is called before every start of a member or client.
	Prepare []func(node int, p *Process)
	// Stopped leaves the start of the members to the test.
	Stopped bool
	// Address, if not nil, returns the address of a member on the network. The default is
	// Config.Advertise.
	Address func(node int) string
	// Report, if not nil, enables the Monitor and receives its violations.
	Report func(violation string)
	// OnNetwork, if not nil, receives the network before any node starts.
	OnNetwork func(*Network)
}

// NewOption returns a locktest.Option. Package locktest, which imports this one, sets it.
var NewOption func(change func(*Options)) any

// SetDefaults is called by locktest.New before it applies its options. harness.Main replaces it, to
// check every cluster of this repository's tests. An application's clusters are not checked: its
// tests may break the assumptions of the guarantees on purpose.
var SetDefaults = func(testing.TB, *Options) {}
