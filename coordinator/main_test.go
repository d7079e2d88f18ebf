package coordinator_test

import (
	"testing"

	"github.com/palisade-go/palisade/coordinator/internal/testing/harness"
	"github.com/palisade-go/palisade/coordinator/locktest"
)

func TestMain(m *testing.M) { harness.Main(m) }

// setup starts a cluster and returns it with the node whose Coordinator is under
// test. API tests get their node only from here, and use members 2 and up as
// peers.
func setup(t testing.TB, members int, opts ...locktest.Option) (*harness.Cluster, *harness.Node) {
	t.Helper()
	c := harness.New(t, members, opts...)
	return c, c.Node(1)
}
