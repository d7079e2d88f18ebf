package coordinator_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/palisade-go/palisade/coordinator"
	"github.com/palisade-go/palisade/coordinator/dashboard"
	"github.com/palisade-go/palisade/coordinator/election"
	"github.com/palisade-go/palisade/coordinator/locktest"
	"github.com/palisade-go/palisade/coordinator/metrics"
	"github.com/palisade-go/palisade/coordinator/observe"
	"github.com/palisade-go/palisade/coordinator/partition"
	"github.com/palisade-go/palisade/coordinator/periodic"
	"github.com/palisade-go/palisade/token"
	"github.com/palisade-go/palisade/token/httpfence"
	"github.com/palisade-go/palisade/token/objectfence"
	"github.com/palisade-go/palisade/token/sqlfence"
)

// Any other output would mean that package fmt has read fields without their locks.
func TestFormat_PrintsNoSharedState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := locktest.New(t, 1)
		c := cluster.Node(1).Coordinator()
		lease, set := acquireLeaseAndSet(t, c)
		leaseText := fmt.Sprintf(`lease on "a" with token %v`, lease.Token())
		tokenB, _ := set.Token("b")
		tokenC, _ := set.Token("c")
		setText := fmt.Sprintf(`lease on "b" with token %v, "c" with token %v`, tokenB, tokenC)
		for _, test := range []struct {
			value any
			want  string
		}{
			{c, "coordinator of node-1"},
			{lease, leaseText},
			{lease.Context(), "context of " + leaseText},
			{set, setText},
			{set.IgnoreSharedKeys(), setText},
			{election.New(c, "a"), `election for "a"`},
			{cluster, "node 1 running"},
			{cluster.Node(1), "node 1"},
			{cluster.Node(1).Clock(), "locktest.Clock"},
			{new(metrics.Metrics), "metrics.Metrics"},
			{new(observe.Handler), "observe.Handler"},
			{new(partition.Set), "partition.Set"},
			{new(partition.Router[int]), "partition.Router"},
			{new(partition.Service[int]), "partition.Service"},
			{new(periodic.Runner[int]), "periodic.Runner"},
			{new(dashboard.Dashboard), "dashboard.Dashboard"},
			{new(sqlfence.Guard[int]), "sqlfence.Guard"},
			{new(httpfence.Guard), "httpfence.Guard"},
			{new(httpfence.MemoryStore), "httpfence.MemoryStore"},
			{new(httpfence.DiskStore), "httpfence.DiskStore"},
			{new(token.Guard), "token.Guard"},
			{new(objectfence.Guard), "objectfence.Guard"},
			{(*coordinator.Coordinator)(nil), "<nil>"},
			{(*coordinator.Lease)(nil), "<nil>"},
			{(*coordinator.LeaseSet)(nil), "<nil>"},
			{(*election.Election)(nil), "<nil>"},
			{new(coordinator.Lease), "<nil>"},
			{new(coordinator.LeaseSet), "<nil>"},
		} {
			for verb := range strings.FieldsSeq("%v %+v %#v %s %q %d %x %t") {
				require.Equal(t, test.want, fmt.Sprintf(verb, test.value), "%s of %T", verb, test.value)
			}
		}
	})
}

func TestLogValue_JSON(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := locktest.New(t, 1).Node(1).Coordinator()
		lease, set := acquireLeaseAndSet(t, c)
		leaseJSON := fmt.Sprintf(`{"key":"a","token":"%v"}`, lease.Token())
		tokenB, _ := set.Token("b")
		tokenC, _ := set.Token("c")
		setJSON := fmt.Sprintf(`{"keys":["b","c"],"tokens":["%v","%v"]}`, tokenB, tokenC)
		for _, test := range []struct {
			value any
			want  string
		}{
			{c, `"coordinator of node-1"`},
			{lease, leaseJSON},
			{token.WithIdempotencyKey(lease, "once"), leaseJSON},
			{token.WithFingerprint(lease, nil), leaseJSON},
			{set, setJSON},
			{set.IgnoreSharedKeys(), setJSON},
			{(*coordinator.Coordinator)(nil), `"<nil>"`},
			{(*coordinator.Lease)(nil), "null"},
			{(*coordinator.LeaseSet)(nil), "null"},
			{new(coordinator.Lease), "null"},
			{new(coordinator.LeaseSet), "null"},
		} {
			var log strings.Builder
			slog.New(slog.NewJSONHandler(&log, nil)).Info("test", "value", test.value)
			require.Contains(t, log.String(), `"value":`+test.want+"}")
		}
	})
}

// acquireLeaseAndSet returns a lease on the key a, and a set of c and the shared key b.
func acquireLeaseAndSet(t *testing.T, c *coordinator.Coordinator) (*coordinator.Lease, *coordinator.LeaseSet) {
	lease, err := c.Acquire(t.Context(), "a")
	require.NoError(t, err)
	set, err := c.AcquireAll(t.Context(), []string{"c", "b"}, coordinator.WithSharedKeys("b"))
	require.NoError(t, err)
	return lease, set
}
